"""Two forms with one base make several edits. The oracles know what was done, while the table sees only the results."""

from dataclasses import dataclass, make_dataclass
from itertools import count, permutations
from random import Random

import pytest

from gossamer.crdt import Document
from gossamer.crdt.tables.api.rows import Rows
from gossamer.crdt.tables.model import model_of
from gossamer.crdt.tables.outline import outline_of
from gossamer.crdt.tables.outlined_model import outlined_model
from tests.crdt.test_table_lists import Line, saver


@dataclass
class Card:
    id: str
    qty: int
    is_done: bool


@dataclass
class Box:
    labels: list[str]


def edited(rng, base, names, can_change):
    """Edit a dict from the name of each item to its other fields."""
    items = [*base.items()]
    for _ in range(rng.randint(1, 2)):
        at = rng.randrange(len(items))
        name, (qty, is_done) = items[at]
        match rng.choice(["move", "add", "remove", *(["count", "tick"] * can_change)]):
            case "move":
                items.insert(rng.randrange(len(items)), items.pop(at))
            case "add":
                items.insert(rng.randint(0, len(items)), (next(names), (1, False)))
            case "remove":
                del items[at]
            case "count":
                items[at] = name, (rng.randint(2, 99), is_done)
            case "tick":
                items[at] = name, (qty, True)
    return dict(items)


def is_in_order(order, base, *forms):
    """Whether each pair is in the order of the forms that have it. If they differ, it is that of the one that moved."""
    for pair in permutations(order, 2):
        was, *votes = ([name for name in items if name in pair] for items in (base, *forms))
        votes = [vote for vote in votes if len(vote) == 2]
        wanted = next((vote for vote in votes if vote != was), was) if votes else None
        if wanted is not None and order.index(wanted[0]) > order.index(wanted[1]):
            return False
    return True


@pytest.mark.parametrize(("cls", "merged_min"), [(Card, 280), (Line, 240), (str, 200)])
def test_two_saves_keep_each_addition_removal_change_and_move_or_one_is_refused(cls, merged_min):
    rng, save = Random(cls.__name__), saver(cls)

    def values(items):
        return [*items] if cls is str else [cls(name, *fields) for name, fields in items.items()]

    merged = 0
    for _ in range(300):
        names = map(str, count())
        base = {next(names): (1, False) for _ in range(rng.randint(3, 4))}
        first, second = (edited(rng, base, names, can_change=cls is not str) for _ in range(2))
        result = save(values(base), values(first), values(second))
        if result is None:
            continue
        merged += 1
        expected = {name: fields for name, fields in (first | second).items() if name not in base}
        for name, old in base.items():
            if name in first and name in second:
                versions = [*zip(old, first[name], second[name], strict=True)]
                expected[name] = tuple(one if other == was else other for was, one, other in versions)
                assert cls is Card or all(len({*three}) < 3 for three in versions)
            else:
                assert cls is Card or first.get(name, old) == second.get(name, old) == old
        assert sorted(result, key=repr) == sorted(values(expected), key=repr), (base, first, second)

        # Without an id, an addition beside a removal looks like a change, which goes where the other form has moved it.
        may_be_change = cls is not Card and any(base.keys() - form and form.keys() - base for form in (first, second))
        order = [[*expected][values(expected).index(value)] for value in result]
        if not may_be_change and not is_in_order(order, base, first, second):
            assert not any(is_in_order(other, base, first, second) for other in permutations(order))
    assert merged >= merged_min


@pytest.mark.parametrize(
    ("base", "one", "other", "expected"),
    [
        ("bug", "bug urgent", "bug urgent", "bug urgent"),
        ("a c", "a b c", "a b c d", "a b c d"),
        ("a b c", "a c", "a c d", "a c d"),
        ("a b c", "x b c", "a b y", "x b y"),
        ("a b c", "a b x", "a b y", None),
        ("a b c", "x b c", "y b c", None),
        ("a b", "x b c", "y b", None),
        ("a b c", "a c", "a x c", None),
        ("a b c", "c a b", "a b x", None),
        ("a b c", "c a b d", "c x b", "c x b d"),
        ("a b c", "b a c", "a c b", None),
        ("a b c d", "b a c d", "a b d c x", "b a d c x"),
        ("a b", "a x y", "a x y", "a x y"),
        ("a b", "x b", "a b x", None),
    ],
)
def test_strings_are_merged_alike_in_either_order(base, one, other, expected):
    base, one, other = base.split(), one.split(), other.split()
    assert saver(str)(base, one, other) == saver(str)(base, other, one) == (expected and expected.split())


@pytest.mark.parametrize(
    ("cls", "base", "one", "other", "expected"),
    [
        (int, [1, 2, 3], [1, 3, 7], [2, 3, 9], [3, 7, 9]),
        (int, [6, 7, 8], [7, 4, 8], [6, 8, 5], None),
        (int, [6, 7, 8], [7, 4, 8], [6, 5, 8, 9], None),
        (int, [2, 0, 1, 2], [2, 1, 2], [2, 7, 1, 2, 0], None),
        (list[int], [[0, 0], [0, 0]], [[1, 0], [0, 0]], [[0, 2], [0, 0]], [[1, 2], [0, 0]]),
        (list[int], [[1, 0], [1, 5]], [[1, 5], [1, 0]], [[9, 0], [1, 5]], None),
        (tuple[int, int], [(0, 0)], [(1, 0)], [(0, 2)], None),
        (Line, [Line("tea", 1)], [Line("tea", 2)], [Line("tea", 1, True)], [Line("tea", 2, True)]),
        (Line, [Line("tea", 1)], [Line("tea", 2, True)], [Line("tea", 1, True)], [Line("tea", 2, True)]),
        (Line, [Line("tea", 1)], [Line("tea", 2)], [Line("milk", 1)], None),
    ],
)
def test_two_saves_of_items_without_ids(cls, base, one, other, expected):
    assert saver(cls)(base, one, other) == expected


WHOLE_VALUES = [
    (list[str] | None, ["a"], ["a", "b"], ["a", "c"], ["a", "b", "c"]),
    (list[str] | None, None, ["b"], ["c"], ["b", "c"]),
    (list[str] | None, ["a"], ["b"], ["c"], "refused"),
    (list[str] | None, ["a"], None, ["a", "c"], "refused"),
    (list[str] | None, ["a"], ["a", "b"], None, None),
    (set[int] | None, {1, 2}, {1, 3}, {1, 4}, {1, 3, 4}),
    (dict[str, int] | None, {"a": 1, "b": 1}, {"a": 2, "b": 1}, {"a": 1, "c": 1}, {"a": 2, "c": 1}),
    (dict[str, list[str]], {"k": ["a"]}, {"k": ["a", "b"]}, {"k": ["a", "c"]}, {"k": ["a", "b", "c"]}),
    (dict[str, list[str]], {}, {"k": ["b"]}, {"k": ["c"]}, {"k": ["b", "c"]}),
    (Box | None, Box([]), Box(["b"]), Box(["c"]), Box(["b", "c"])),
    (list[Card], [Card("a", 1, False)], [Card("a", 2, False)], [Card("a", 1, True)], [Card("a", 2, True)]),
    (tuple[int, int] | None, (0, 0), (1, 0), (0, 2), (0, 2)),
]


@pytest.mark.parametrize(("cls", "base", "one", "other", "expected"), WHOLE_VALUES)
def test_a_value_that_an_item_stores_as_a_whole_is_merged_or_refused(cls, base, one, other, expected):
    item = make_dataclass("Item", [("id", int), ("value", cls)])
    result = saver(item)(*([item(1, value)] for value in (base, one, other)))
    assert result == (None if expected == "refused" else [item(1, expected)])


@pytest.mark.parametrize(
    ("cls", "base", "one", "other", "expected"), [row for row in WHOLE_VALUES if row[4] != "refused"]
)
def test_a_node_merges_such_a_value_for_a_client_whose_class_it_lacks(cls, base, one, other, expected):
    item = make_dataclass("Item", [("id", int), ("value", cls)])
    holder = make_dataclass("Holder", [("items", list[item])])
    model, doc = model_of(holder), Document("desk")
    doc.table("t", holder)["x"] = holder([item(1, one)])
    rows = Rows(doc, "t", outlined_model(outline_of(model).encode()))
    rows.save("x", *(model.plain(holder([item(1, value)]), {}) for value in (base, other)))
    assert doc.table("t", holder)["x"].items == [item(1, expected)]
