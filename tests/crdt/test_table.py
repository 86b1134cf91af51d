"""One table at a time: what it refuses, what it writes, and what it makes of data that others wrote."""

from collections import Counter as Tally
from contextlib import nullcontext
from copy import deepcopy
from dataclasses import asdict, dataclass, field, make_dataclass
from decimal import Decimal
from itertools import count, permutations
from random import Random
from typing import Annotated, Any

import msgspec
import pytest

from gossamer.crdt import ChangeTooLarge, Counter, Document, InvalidValue, Text, TypeClash
from tests.crdt.models import Colour, Item, sync


@dataclass
class Card:
    title: str
    colour: Colour = Colour.RED
    weight: float = 0.0
    votes: Annotated[int, Counter] = 0
    note: Annotated[str, Text] = ""
    items: list[Item] = field(default_factory=list)
    stock: dict[str, Item] = field(default_factory=dict)


def table_of(actor, model=Card, index="title"):
    doc = Document(actor)
    return doc, doc.table("cards", model, index=index)


def test_a_table_is_a_sorted_mapping_and_a_plain_map():
    doc, cards = table_of("a")
    cards.update({"b": Card("tea", votes=2), "aa": Card("milk", Colour.BLUE)})
    added = [cards.add(Card("new")) for _ in range(40)]
    assert list(cards) == [*added, "aa", "b"]
    assert cards.where(colour=1, title="milk") == {"aa": Card("milk", Colour.BLUE)}
    assert list(doc.value) == ["cards"]
    assert doc.map("cards")["b"] == {"title": "tea", "colour": 0, "weight": 0.0, "votes": 2}
    del doc.map("cards")["b"]
    assert (len(cards), cards.get("b")) == (41, None)
    cards.clear()
    assert cards == doc.value == {}


def test_only_differences_are_written():
    doc, cards = table_of("a")
    id = cards.add(Card("tea", note="green " * 100, items=[Item("cup", 1, "")]))
    before = doc.clock
    cards[id] = cards[id]
    with cards.edit(id) as card:
        card.weight = 2.5
    (change,) = doc.changes_since(before)
    assert [op.path for op in change.ops] == [("cards", id, "weight"), ("$gossamer/cards", "changed", id, "$")]
    assert len(change.item()) < 110


@pytest.mark.parametrize(
    ("name", "value", "place"),
    [
        ("title", 5, "title"),
        ("title", "x" * 300_000, "title"),
        ("title", object(), "title"),
        ("weight", float("nan"), "weight"),
        ("votes", 1.5, "votes"),
        ("items", [Item("cup", "many", "")], r"items\[0\]\.count"),
        ("stock", {"k" * 600: Item("cup", 1, "")}, "stock"),
    ],
    ids=lambda value: ascii(value)[:7],
)
def test_a_wrong_value_names_its_field_and_changes_nothing(name, value, place):
    check_refused(name, value, InvalidValue, place)


UNENCODABLE = pytest.mark.parametrize(("name", "value"), [("votes", 1 << 70), ("note", "\ud800")], ids=ascii)


@UNENCODABLE
def test_a_value_that_cannot_be_encoded_is_refused(name, value):
    check_refused(name, value, InvalidValue, name)


def check_refused(name, value, error, place):
    doc, cards = table_of("a")
    cards["old"] = Card("tea")
    before = doc.digest()
    wrong = Card(**{"title": "milk", name: value})
    with pytest.raises(error, match=place):
        cards["old"] = wrong
    with pytest.raises(error, match=place):
        cards.update({"a": Card("fine"), "b": wrong})
    with pytest.raises(error, match=place), cards.edit("old") as card:
        setattr(card, name, value)
    assert doc.digest() == before
    assert cards == {"old": Card("tea")}


def test_a_key_that_holds_another_type_is_refused():
    doc, _ = table_of("a")
    doc.counter("n").increment()
    with pytest.raises(TypeClash, match="counter"):
        doc.table("n", Card)


def test_wrong_uses_are_refused():
    doc, cards = table_of("a")
    longer = make_dataclass("Longer", [("more", int, 1)], bases=(Card,))
    money = make_dataclass("Money", [("sum", Annotated[Decimal, Counter])])
    for call, error, text in [
        (lambda: doc.table("t", dict), InvalidValue, "model must be a dataclass"),
        (lambda: doc.table("t", money), InvalidValue, "sum: a field of Decimal cannot have the marker"),
        (lambda: doc.table("t", make_dataclass("A", [("n", Annotated[int, Tally])])), InvalidValue, "collections"),
        (lambda: doc.table("t", make_dataclass("A", [("it", Card | Item)])), InvalidValue, "it.votes: .* as a whole"),
        (lambda: doc.table("t", Card, index=["titel"]), InvalidValue, "no field 'titel'"),
        (lambda: cards.where(weight="heavy"), InvalidValue, "weight"),
        (lambda: cards.add({"title": "tea"}), InvalidValue, "expected a Card"),
        (lambda: cards.add(longer("tea")), InvalidValue, "Longer"),
        (lambda: cards.update({"a": Card(""), "b": Card("", note="x" * 2**20)}), ChangeTooLarge, "bytes"),
    ]:
        with pytest.raises(error, match=text):
            call()
    assert not cards


def test_a_record_that_does_not_fit_is_reported_and_can_be_repaired():
    doc, cards = table_of("a")
    cards["good"] = Card("tea")
    assert len(cards) == 1
    doc.map("cards").map("bad").update(title=5, later="kept")
    doc.map("cards")["worse"] = 7
    assert len(cards) == 3
    with pytest.raises(InvalidValue, match=r"cards\.worse: expected a record"):
        cards.count({"colour": Colour.RED})
    assert list(doc.table("cards", Card, strict=False).where(colour=Colour.RED)) == ["good"]
    assert list(cards.invalid()) == ["bad", "worse"]
    with pytest.raises(InvalidValue, match=r"cards\.bad\.title"):
        cards["bad"]
    cards["bad"] = cards["worse"] = Card("tea")
    assert len(cards.where(title="tea")) == 3
    assert doc.map("cards")["bad"]["later"] == "kept"


def test_an_edit_keeps_what_arrives_during_its_block():
    ann, ours = table_of("a")
    bob, theirs = table_of("b")
    ours["c"] = Card("tea", note="one two", items=[Item("a", 1, "a")], stock={"k": Item("k", 1, "k")})
    sync(ann, bob)
    with ours.edit("c") as card:
        theirs["c"] = Card("milk", votes=5, note="zero one two", items=[Item("b", 2, "b"), Item("a", 1, "a")])
        sync(ann, bob)
        card.votes += 1
        card.note += " three"
        card.items[0].count = 9
        card.stock["k"].count = 9
    assert ours["c"] == Card("milk", votes=6, note="zero one two three", items=[Item("b", 2, "b"), Item("a", 9, "a")])
    with pytest.raises(KeyError), ours.edit("c") as card:
        del theirs["c"]
        sync(ann, bob)
        card.title = "gone"
    assert not ours


def test_a_delete_inside_an_edit_stays():
    _, cards = table_of("a")
    cards["c"] = Card("tea")
    with pytest.raises(KeyError), cards.edit("c") as card:
        del cards["c"]
        card.title = "gone"
    assert not cards


def add_one(record, name):
    setattr(record, name, getattr(record, name) + 1)


CHANGES = {  # each adds 1 to the ``tally``
    "weight": lambda card: add_one(card, "weight"),
    "votes": lambda card: add_one(card, "votes"),
    "first item": lambda card: add_one(card.items[0], "count"),
    "second item": lambda card: add_one(card.items[1], "count"),
    "new item": lambda card: card.items.append(Item(f"new {next(NUMBERS)}", 1, "cup")),
    "stock": lambda card: add_one(card.stock["k"], "count"),
}
NUMBERS = count()


def tally(card):
    return card.weight + card.votes + sum(item.count for item in (*card.items, *card.stock.values()))


STORES = {
    "assignment": lambda cards, card, base: cards.__setitem__("c", card),
    "update": lambda cards, card, base: cards.update({"c": card}),
    "save": lambda cards, card, base: cards.save("c", card, base=base),
}


@pytest.mark.parametrize("store", STORES)
def test_storing_the_record_of_an_edit_inside_it_counts_each_change_once(store):
    for first in CHANGES.values():
        for second in (lambda card: None, *CHANGES.values()):
            doc, cards = table_of("a")
            cards["c"] = Card("", items=[Item("a", 0, "a"), Item("b", 0, "b")], stock={"k": Item("k", 0, "k")})
            with cards.edit("c") as card:
                first(card)
                STORES[store](doc.table("cards", Card), card, cards["c"])
                second(card)
                doc.table("copies", Card)["c"] = card
            assert cards["c"] == card


@pytest.mark.parametrize("store", STORES)
def test_storing_a_copy_of_the_record_of_an_edit_never_counts_a_change_twice(store):
    for change in CHANGES.values():
        _, cards = table_of("a")
        cards["c"] = Card("", items=[Item("a", 0, "a"), Item("b", 0, "b")], stock={"k": Item("k", 0, "k")})
        with pytest.raises(InvalidValue, match="`edit` was open"), cards.edit("c") as card:
            change(card)
            STORES[store](cards, deepcopy(card), cards["c"])
        assert tally(cards["c"]) in (0, 1)  # a client undoes the whole block


@pytest.mark.parametrize("inner", CHANGES)
def test_nested_edits_of_one_record_both_count_or_the_outer_one_is_refused(inner):
    for outer, change in CHANGES.items():
        _, cards = table_of("a")
        cards["c"] = Card("", items=[Item("a", 0, "a"), Item("b", 0, "b")], stock={"k": Item("k", 0, "k")})
        is_refused = inner == outer and inner not in ("votes", "new item")
        with pytest.raises(InvalidValue, match="would undo") if is_refused else nullcontext(), cards.edit("c") as card:
            change(card)
            with cards.edit("c") as other:
                CHANGES[inner](other)
        # A client's refused edit also undoes the block inside it.
        assert tally(cards["c"]) in ((0, 1) if is_refused else (2,))


@pytest.mark.parametrize("is_default", [False, True])
def test_an_edit_of_a_deleted_record_leaves_no_piece_in_its_successor(is_default):
    ann, ours = table_of("a")
    bob, theirs = table_of("b")
    old = Card("old", stock={"k": Item("k", 1, "k")})
    if is_default:
        ann.defaults({"cards": {"c": asdict(old)}})
    else:
        ours["c"] = old
    sync(ann, bob)
    del ours["c"]
    ours["c"] = Card("new")
    with theirs.edit("c") as card:
        card.stock["k"].count = 2
    sync(ann, bob)
    assert ours == theirs == {"c": Card("new")}


def test_queries_follow_a_transaction_and_its_rollback():
    doc, cards = table_of("a")
    cards.update({id: Card("tea") for id in "abcdefgh"})
    with pytest.raises(ZeroDivisionError), doc.transaction():
        assert not cards.where(title="milk")
        cards["a"] = Card("milk")
        with pytest.raises(ZeroDivisionError), doc.transaction():
            cards["b"] = Card("milk")
            assert list(cards.where(title="milk")) == ["a", "b"]
            raise ZeroDivisionError
        assert len(cards.where(title="tea")) == 7
        raise ZeroDivisionError
    assert len(cards.where(title="tea")) == 8


@pytest.mark.parametrize("is_behind", [False, True])
def test_two_replicas_change_the_type_of_a_field_once(is_behind):
    older = make_dataclass("Card", [("title", str), ("votes", int), ("note", str)])
    ann, old = table_of("a", older)
    bob, _ = table_of("b")
    old["c"] = older("tea", 3, "Buy milk")
    sync(ann, bob)
    if is_behind:
        old["c"] = older("tea", 3, "Buy oat milk")
    for doc, note in ((ann, "Buy good oat milk"), (bob, "Buy milk now")):
        with doc.table("cards", Card).edit("c") as card:
            card.votes += 1
            card.note = note
    sync(ann, bob)
    assert old["c"] == older("tea", 5, "Buy good oat milk now")
    old["c"] = older("tea", 1, "Done")
    sync(ann, bob)
    assert bob.table("cards", Card)["c"] == Card("tea", votes=1, note="Done")


def test_a_default_record_adds_nothing_to_one_that_was_written():
    ann, ours = table_of("a")
    bob, theirs = table_of("b")
    ours["c"] = Card("mine")
    bob.defaults({"cards": {"c": Card("default", votes=3, stock={"k": Item("k", 1, "k")})}})
    sync(ann, bob)
    assert ours == theirs == {"c": Card("mine")}


class Option(msgspec.Struct, omit_defaults=True):
    label: str
    number: int = 0
    votes: Annotated[int, Counter] = 0
    voters: set[str] = set()


class Poll(msgspec.Struct, omit_defaults=True):
    options: list[Option] = []


@pytest.mark.parametrize("seed", range(20))
def test_the_items_of_a_list_keep_their_identity(seed):
    """The oracle knows each option by its number, which the table does not use for that."""
    rng = Random(seed)
    (ann, ours), (bob, theirs) = table_of("a", Poll, ()), table_of("b", Poll, ())
    expected = {number: Option(str(number), number, votes=1) for number in range(3)}
    ours["p"] = Poll(list(expected.values()))
    sync(ann, bob)
    for step, table in enumerate([ours, theirs] * 2, 3):
        with table.edit("p") as poll:
            removed = poll.options.pop(rng.randrange(3))
            expected.pop(removed.number, None)
            chosen = rng.choice(poll.options)
            amount = rng.choice([-1, 5])
            for option in (chosen, expected.get(chosen.number, removed)):
                option.votes += amount
                option.voters.add(str(step))
                if table is ours:
                    option.label += "!"
            poll.options.append(Option(str(step), step))
            expected[step] = Option(str(step), step)
            rng.shuffle(poll.options)
            if table is theirs and rng.random() < 0.5:
                sync(ann, bob)
        if len(table["p"].options) < 3:
            break
    sync(ann, bob)
    assert sorted(ours["p"].options, key=lambda option: option.number) == list(expected.values())


def test_a_model_may_normalise_its_fields_but_not_drop_them():
    pydantic = pytest.importorskip("pydantic")

    class Note(pydantic.BaseModel, str_strip_whitespace=True):
        title: str
        tags: Annotated[list[str], pydantic.AfterValidator(lambda tags: sorted(set(tags)))]
        draft: str = pydantic.Field("", exclude=True)

    (ann, ours), (bob, theirs) = table_of("a", Note), table_of("b", Note)
    ours["n"] = Note(title="tea", tags=["c"])
    sync(ann, bob)
    for table in (ours, theirs):
        with table.edit("n") as note:
            note.title = "milk "
            note.tags.append("b")
    sync(ann, bob)
    with ours.edit("n") as note:
        note.tags.remove("b")
    assert ann.map("cards")["n"] == {"title": "milk", "tags": ["c"]}
    with pytest.raises(InvalidValue, match="draft"), ours.edit("n") as note:
        note.draft = "unsaved"


def test_a_default_record_with_new_keys_at_each_start_does_not_grow():
    doc, cards = table_of("a")
    for key in "abc":
        doc.defaults({"cards": {"c": Card("tea", stock={key: Item("k", 1, "k")})}})
    assert list(cards["c"].stock) == ["a"]


def test_a_dict_does_not_grow_with_its_former_keys():
    doc, cards = table_of("a")
    sizes = []
    for number in range(100, 160):
        cards["c"] = Card("tea", stock={str(number): Item("k", 1, "k")})
        sizes.append(len(doc.snapshot()))
    assert sizes[-1] < sizes[2] + 20


@pytest.mark.parametrize(("first", "second"), list(permutations(range(4), 2)))
def test_edits_of_equal_values_in_a_list_keep_their_places(first, second):
    week = make_dataclass("Week", [("hours", list[int])])
    (ann, ours), (bob, theirs) = table_of("a", week, ()), table_of("b", week, ())
    expected = [0] * 4
    ours["w"] = week(expected)
    sync(ann, bob)
    for table, index, hours in ((ours, first, 8), (theirs, second, 4)):
        with table.edit("w") as record:
            record.hours[index] = expected[index] = hours
    sync(ann, bob)
    assert ours["w"].hours == expected


@pytest.mark.parametrize("annotation", [list, list[Any], list[dict], Any])
def test_an_edit_inside_an_untyped_value_is_saved(annotation):
    model = make_dataclass("Log", [("rows", annotation)])
    _, logs = table_of("a", model, ())
    logs["l"] = model([{"seen": [1]}])
    with logs.edit("l") as log:
        log.rows[0]["seen"].append(2)
    assert logs["l"].rows == [{"seen": [1, 2]}]


@pytest.mark.parametrize("annotation", ["Missing", "list[Missing]", "Annotated[int, Missing]"])
def test_a_name_that_cannot_be_resolved_is_refused(annotation):
    model = make_dataclass("Card", [("votes", annotation)])
    model.__module__ = __name__
    with pytest.raises(InvalidValue, match=r"votes: .*annotation"):
        table_of("a", model, ())
