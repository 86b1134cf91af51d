"""Two forms with one base edit a list without ids. The oracle knows each item by a key that the table never sees."""

from dataclasses import astuple, dataclass, field, make_dataclass, replace
from random import Random

import pytest

from gossamer.crdt import Document, InvalidValue
from tests.crdt.models import sync


@dataclass
class Line:
    item: str
    qty: int
    is_done: bool = False


@dataclass
class Week:
    id: int
    hours: list[int] = field(default_factory=list)


KINDS = {
    "bools": (bool, lambda rng: rng.random() < 0.5),
    "ints": (int, lambda rng: rng.choice([8, 8, 4, 6, 7])),
    "strings": (str, lambda rng: rng.choice("abcdef")),
    "lists": (list[int], lambda rng: [rng.randrange(2), rng.randrange(2)]),
    "models": (Line, lambda rng: Line(rng.choice(["tea", "tea", "cake"]), rng.randint(1, 3), rng.random() < 0.2)),
}
each_kind = pytest.mark.parametrize("kind", KINDS)


def tables_of(cls, *actors):
    model = make_dataclass("Holder", [("items", list[cls])])
    docs = [Document(actor) for actor in actors]
    return model, docs, *(doc.table("t", model) for doc in docs)


def saver(cls):
    """Return a function that saves forms one after the other. It returns the list, or None if one was refused."""
    model, (doc,), table = tables_of(cls, "desk")

    def save(base, first, *others):
        table["x"] = model(base)
        assert table.save("x", model(first), base=model(base)).new.items == first
        for form in others:
            clock = dict(doc.clock)
            try:
                table.save("x", model(form), base=model(base))
            except InvalidValue:
                assert (table["x"].items, dict(doc.clock)) == (first, clock)
                return None
        return table["x"].items

    return save


def another(rng, kind, value):
    while (other := KINDS[kind][1](rng)) == value:
        pass
    return other


def some_list(rng, kind, least=1):
    return [KINDS[kind][1](rng) for _ in range(rng.randint(least, 5))]


def single_edits(base, items):
    """Yield each assignment, removal or insertion that makes ``items`` of ``base``, as the keys of the items."""
    keys = list(range(len(base)))
    if len(items) == len(base):
        yield keys
    elif items[:-1] == base:
        yield [*keys, None]  # an append is taken as one
    else:
        for at in range(len(base)):
            if base[:at] + base[at + 1 :] == items:
                yield keys[:at] + keys[at + 1 :]
            if items[:at] + items[at + 1 :] == base:
                yield [*keys[:at], None, *keys[at:]]


def merged_fields(base, one, other):
    """The item with both changes, if they are in different fields or cells."""
    if type(base) not in (list, Line):
        return None
    fields = [*zip(*(item if type(item) is list else astuple(item) for item in (base, one, other)), strict=True)]
    if any(len({*versions}) == 3 for versions in fields):
        return None
    merged = [first if second == old else second for old, first, second in fields]
    return merged if type(base) is list else Line(*merged)


def merges(base, *edits):
    """The right results of two edits, each a list of (key, value). There is none if they conflict."""
    kept = [{key: value for key, value in edit if key is not None} for edit in edits]
    slots = [[] for _ in range(len(base) + 1)]
    for edit in edits:
        for at, (key, value) in enumerate(edit):
            if key is None:
                slots[at].append(value)
    merged = []
    for key, value in enumerate(base):
        fates = [fate for side in kept if (fate := [side[key]] if key in side else []) != [value]] or [[value]]
        if fates[0] != fates[-1]:
            both = merged_fields(value, *fates[0], *fates[-1]) if all(fates) else None
            if both is None:
                return []
            fates = [[both]]
        merged.append(fates[0])
    return [
        [value for added, fate in zip(slots, [*merged, []], strict=True) for value in added[::order] + fate]
        for order in (1, -1)
    ]


@each_kind
def test_two_saves_give_the_merge_of_whatever_edits_were_made_or_one_is_refused(kind):
    rng, save = Random(kind), saver(KINDS[kind][0])

    def edited(base):
        items, at = list(base), rng.randrange(len(base))
        value = another(rng, kind, base[at])
        match rng.choice(["assign", "remove", "insert", "append"]):
            case "assign":
                items[at] = value
            case "remove":
                del items[at]
            case "insert":
                items.insert(at, value)
            case "append":
                items.append(value)
        return items

    merged = 0
    for _ in range(300):
        base = some_list(rng, kind)
        first, second = edited(base), edited(base)
        result = save(base, first, second)
        if result is None:
            continue
        merged += 1
        if kind == "strings" and all(len({*items}) == len(items) for items in (base, first, second)):
            assert {*result} == ({*first} & {*second}) | ({*first, *second} - {*base})
            continue
        for keys in single_edits(base, first):
            for other_keys in single_edits(base, second):
                edits = [*zip(keys, first, strict=True)], [*zip(other_keys, second, strict=True)]
                assert result in merges(base, *edits), (base, first, second)
    assert merged > 150


@each_kind
def test_edits_of_different_positions_and_appends_are_merged(kind):
    rng, save = Random(kind), saver(KINDS[kind][0])
    for _ in range(200):
        base = some_list(rng, kind, 2)
        forms, expected = [list(base), list(base)], list(base)
        appended = [some_list(rng, kind)[:2] if rng.random() < 0.3 else [] for _ in forms]
        for at, value in enumerate(base):
            side = rng.randrange(3)
            if side < 2 and not appended[side]:
                forms[side][at] = expected[at] = another(rng, kind, value)
        first, second = (form + more for form, more in zip(forms, appended, strict=True))
        result = save(base, first, second)
        expected += appended[0] + appended[1]
        are_tags = kind == "strings" and all(len({*items}) == len(items) for items in (base, first, second))
        if are_tags and len({*expected}) < len(expected):
            assert result in (None, [*dict.fromkeys(expected)]), (base, first, second)
            continue
        if kind == "models" and any(appended):  # a name that has moved takes its line along
            result, expected = sorted(result, key=repr), sorted(expected, key=repr)
        assert result == expected, (base, first, second)


@each_kind
def test_a_save_of_a_list_that_has_not_changed_gives_the_form(kind):
    rng, save = Random(kind), saver(KINDS[kind][0])
    for _ in range(200):
        form = some_list(rng, kind, 0)
        assert save(some_list(rng, kind, 0), form) == form


def test_additions_and_removals_of_tags_are_applied_unless_both_may_have_changed_one():
    rng, save = Random(1), saver(str)
    for _ in range(300):
        base = rng.sample("abcde", rng.randrange(5))
        first, second = (
            [tag for tag in base if rng.random() < 0.6] + rng.sample(new, rng.randrange(3)) for new in ("pqr", "xyz")
        )
        expected = ({*first} & {*second}) | ({*first, *second} - {*base})
        result = save(base, first, second)
        if result is None:
            assert base[-1] not in first or base[-1] not in second  # what was appended may be that tag, reworded
            assert {*base} - {*first} and {*base} - {*second}
        else:
            assert sorted(result) == sorted(expected)


@pytest.mark.parametrize("kind", ["bools", "lists", "models"])
def test_offline_saves_of_different_positions_are_merged(kind):
    rng = Random(kind)
    for _ in range(60):
        model, docs, *tables = tables_of(KINDS[kind][0], "ann", "bob")
        base = [Line("tea", rng.randint(1, 3)) for _ in range(3)] if kind == "models" else some_list(rng, kind, 2)
        tables[0]["x"] = model(base)
        sync(*docs)
        expected = list(base)
        for table, at in zip(tables, rng.sample(range(len(base)), 2), strict=True):
            form = list(base)
            value = replace(base[at], qty=base[at].qty + 1) if kind == "models" else another(rng, kind, base[at])
            form[at] = expected[at] = value
            table.save("x", model(form), base=model(base))
        sync(*docs)
        assert [table["x"].items for table in tables] == [expected, expected]


def teas(*quantities):
    return [Line("tea", qty) for qty in quantities]


@pytest.mark.parametrize(
    ("cls", "base", "one", "other", "expected"),
    [
        (bool, [True, False], [True, True], [False, False], [False, True]),
        (int, [8, 8, 8], [8, 4, 8], [8, 6, 8], None),
        (int, [7, 8, 9], [7, 4, 9], [7, 6, 9], None),
        (str, ["ann", "bob", "cy"], ["ann", "dan", "cy"], ["ann", "eve", "cy"], None),
        (list[int], [[1, 2], [3, 4]], [[8, 2], [3, 4]], [[1, 9], [3, 4]], [[8, 9], [3, 4]]),
        (Line, teas(1, 2), teas(1, 3), teas(2, 2), teas(2, 3)),
        (Line, teas(1, 2), teas(2, 3), [Line("tea", 1), Line("tea", 2, True)], None),
        (Line, teas(1, 2), teas(2, 3), teas(1), None),
        (Week, [Week(1, [8, 8, 8])], [Week(1, [8, 8, 4])], [Week(1, [8, 6, 8])], [Week(1, [8, 6, 4])]),
        (Week, [Week(1, [8, 8, 8])], [Week(1, [8, 4, 8])], [Week(1, [8, 6, 8])], None),
    ],
)
def test_two_saves_end_alike_in_either_order(cls, base, one, other, expected):
    assert saver(cls)(base, one, other) == saver(cls)(base, other, one) == expected


def test_a_revert_keeps_a_later_edit_of_another_position():
    model, _, table = tables_of(int, "desk")
    base = table["x"] = model([8, 8, 8, 8])
    change = table.save("x", model([8, 8, 4, 8]), base=base)
    table.save("x", model([8, 6, 4, 8]), base=change.new)
    assert table.revert(change).new.items == [8, 6, 8, 8]
