"""``save``, ``revert`` and ``changed``, with generated models, edits and cuts. The oracles are plain Python."""

from collections import Counter as Bag
from copy import copy, deepcopy
from dataclasses import astuple, dataclass, field, make_dataclass, replace
from datetime import UTC, datetime, timedelta, timezone
from decimal import Decimal
from itertools import count
from random import Random
from typing import Annotated, Any, Literal

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from gossamer.crdt import Counter, Document, FieldChange, InvalidValue, RecordChange, Text
from tests.crdt.models import FIELDS, LIBRARIES, Item, model_with, send, sync
from tests.crdt.test_table_merges import Replica, replicas_of, some

PLAIN = ("title", "price", "due", "owner", "colour", "place")
NOON = datetime(2026, 1, 1, 12, tzinfo=UTC)
randoms = st.randoms(use_true_random=True)


def form_of(rng, replica, fields, number):
    """``fields`` with some of them changed."""
    names = rng.sample(replica.names, rng.randint(1, len(replica.names)))
    return fields | {name: rng.choice(FIELDS[name].edits)(deepcopy(fields[name]), number) for name in names}


def others_write(rng, replicas, id, numbers, by_snapshot):
    for _ in range(rng.randrange(4)):
        writer = rng.choice(replicas)
        writer.write(rng, id, [rng.choice(writer.names)], next(numbers))
        if rng.random() < 0.7:
            send(writer.doc, rng.choice(replicas).doc, by_snapshot)


def have_changed_one_item(refusal, base, ours, theirs):
    """Whether the refusal has a cause. ``test_table_lists`` has the finer rules for plain values."""
    for key in refusal.path:
        base, ours, theirs = base[key], ours[key], theirs[key]
    if refusal.path != ("items",):
        return ours != base != theirs
    return any(ours.count(item) < base.count(item) > theirs.count(item) for item in base)


def assert_merged(name, base, new, before, after):
    """``after`` is ``before`` with the difference between ``base`` and ``new``."""
    if new == base:
        assert after == before
    elif before == base or name in PLAIN:
        assert after == new
    elif name == "votes":
        assert after == before + new - base
    elif name == "tags":
        assert after == (before - (base - new)) | (new - base)
    elif name == "steps":
        assert Bag(before) - Bag(base) <= Bag(after) and Bag(new) - Bag(base) <= Bag(after)
        assert Bag(after) <= Bag(before) + (Bag(new) - Bag(base))
    elif name == "items":
        # Two items can have one name, so the difference may add a name that ``base`` has too.
        base, new, before, after = (Bag(item.name for item in items) for items in (base, new, before, after))
        assert after.keys() == (before.keys() - (base.keys() - new.keys())) | (new - base).keys()
    elif name in ("stock", "groups"):
        for key in base.keys() | new.keys() | before.keys():
            if base.get(key) == new.get(key):
                assert after.get(key) == before.get(key)


@some
@given(randoms, st.booleans())
def test_save_writes_the_difference_and_nothing_else(rng, by_snapshot):
    replicas = replicas_of(rng)
    numbers = count(1)
    replicas[0].table["x"] = replicas[0].model()
    sync(*(replica.doc for replica in replicas))
    for _ in range(8):
        id = rng.choice(["default", "x"])
        editor = rng.choice(replicas)
        base = editor.fields(editor.table[id])
        new = form_of(rng, editor, base, next(numbers))
        others_write(rng, replicas, id, numbers, by_snapshot)
        newest = editor.doc.table("t", replicas[-1].model)
        before = replicas[-1].fields(newest[id])

        try:
            change = editor.table.save(id, editor.model(**new), base=editor.model(**base))
        except InvalidValue as refusal:
            assert have_changed_one_item(refusal, base, new, before)
            assert replicas[-1].fields(newest[id]) == before
            continue

        after = replicas[-1].fields(newest[id])
        for name in after:
            assert_merged(name, base.get(name), new.get(name), before[name], after[name])
        assert editor.fields(change.old) == {name: before[name] for name in editor.names}
        assert change.new == editor.table[id]
    sync(*(replica.doc for replica in replicas), by_snapshot=by_snapshot)
    assert replicas[1].read() == replicas[2].read()


@some
@given(randoms, st.booleans())
@example(Random(70969), False)  # it restores one of two items with the same name, after the other was deleted
def test_revert_undoes_one_change_and_keeps_newer_values(rng, by_snapshot):
    replicas = replicas_of(rng)
    numbers = count(1)
    for _ in range(8):
        editor = rng.choice(replicas)
        base = editor.table["default"]
        form = form_of(rng, editor, editor.fields(base), next(numbers))
        change = editor.table.save("default", editor.model(**form), base=base)
        others_write(rng, replicas, "default", numbers, by_snapshot)
        before = editor.fields(editor.table["default"])

        try:
            editor.table.revert(change)
        except InvalidValue as refusal:
            assert have_changed_one_item(refusal, editor.fields(change.new), editor.fields(change.old), before)
            assert editor.fields(editor.table["default"]) == before
            continue

        after = editor.fields(editor.table["default"])
        for name, old in editor.fields(change.old).items():
            new = getattr(change.new, name)
            if name in PLAIN and before[name] != new:
                assert after[name] == before[name]
            else:
                assert_merged(name, new, old, before[name], after[name])


@some
@given(randoms)
def test_a_stack_of_reverts_passes_through_all_earlier_versions_and_back(rng):
    replica = Replica("a", rng.choice(LIBRARIES), tuple(rng.sample(list(FIELDS), 5)))
    table = replica.table
    changes = []
    for number in range(1, 7):
        base = table["default"]
        form = form_of(rng, replica, replica.fields(base), number)
        changes.append(table.save("default", replica.model(**form), base=base))
    undone = []
    for change in reversed(changes):
        undone.append(table.revert(change))
        assert table["default"] == change.old
    for change, undo in zip(changes, reversed(undone), strict=True):
        table.revert(undo)
        assert table["default"] == change.new


@some
@given(randoms, st.booleans())
def test_changed_names_the_last_writer_of_each_field_and_the_time(rng, by_snapshot):
    names = tuple(rng.sample(list(FIELDS), 5))
    now = [1_800_000_000]
    replicas = [Replica(actor, rng.choice(LIBRARIES), names, lambda: now[0] * 1000) for actor in "abc"]
    expected = {"default": dict.fromkeys(names, FieldChange())}
    for number in range(11, 22):
        now[0] += 1
        writer = rng.choice(replicas)
        id = rng.choice(["default", "x"])
        old = writer.fields(writer.table[id]) if id in expected else {}
        writer.write(rng, id, rng.sample(names, 2), number)
        new = writer.fields(writer.table[id])
        written = FieldChange(writer.doc.actor, datetime.fromtimestamp(now[0], UTC))
        expected.setdefault(id, {}).update(
            {name: written for name in names if name not in old or old[name] != new[name]}
        )
        sync(*(replica.doc for replica in replicas), by_snapshot=by_snapshot)
        loaded = Document.load(writer.doc.snapshot(), "loaded").table("t", writer.model)
        for table in (loaded, *(replica.table for replica in replicas)):
            assert {id: table.changed(id) for id in expected} == expected


@some
@given(randoms, st.booleans())
def test_an_assignment_fixes_added_fields_and_loses_to_a_concurrent_edit(rng, by_snapshot):
    library = rng.choice(LIBRARIES)
    names = ("title", *rng.sample(list(FIELDS)[1:], 3))
    ann, bob = (Replica(actor, library, names, lambda: 1_800_000_000_000) for actor in rng.sample("ab", 2))
    older = model_with(library, names[:1])
    ann.doc.table("t", older)["x"] = older()
    sync(ann.doc, bob.doc)

    expected = bob.fields(bob.model())
    with bob.table.edit("x") as record:
        expected[names[1]] = rng.choice(FIELDS[names[1]].edits)(expected[names[1]], 1)
        setattr(record, names[1], deepcopy(expected[names[1]]))
    ann.table["x"] = ann.model()
    assert ann.doc.get("t")["x"].keys() == {*names}
    clock = dict(ann.doc.clock)
    ann.table["x"] = ann.model()
    assert dict(ann.doc.clock) == clock

    sync(ann.doc, bob.doc, by_snapshot=by_snapshot)
    assert ann.read()["x"] == bob.read()["x"] == expected


def test_an_assignment_fixes_the_added_fields_of_nested_models_and_items():
    def invoice_with(**vat):
        fields = {"__annotations__": {"cents": int} | dict.fromkeys(vat, int), **vat}
        line = dataclass(type("Line", (), fields))
        invoice = {"__annotations__": {"total": line, "lines": list[line], "by_day": dict[str, line]}}
        return dataclass(type("Invoice", (), invoice)), line

    doc = Document("office")
    for vat in ({}, {"vat": 19}):
        invoice, line = invoice_with(**vat)
        doc.table("t", invoice)["x"] = invoice(line(3), [line(1), line(2)], {"monday": line(3)})
    read = doc.table("t", invoice_with(vat=21)[0])["x"]
    assert [line.vat for line in (read.total, *read.lines, read.by_day["monday"])] == [19] * 4


@pytest.mark.parametrize("holder", ["record", "nested", "item"])
@pytest.mark.parametrize(
    ("old_field", "new_field", "edited"),
    [
        (None, (int, 19), 7),
        (None, (float, field(default_factory=lambda: 0.5)), 7.5),
        ((int, 2), (float, 0.0), 7.5),
        ((int, 2), (Decimal, Decimal(0)), Decimal("7.50")),
    ],
)
def test_an_assignment_does_not_write_what_the_model_has_added_or_converted(holder, old_field, new_field, edited):
    def version(rate):
        line = make_dataclass("Line", [("dish", str, "tea"), *([("rate", *map(copy, rate))] if rate else [])])
        if holder == "record":
            return line, line()
        order = make_dataclass("Order", [("held", line if holder == "nested" else list[line])])
        return order, order(line() if holder == "nested" else [line()])

    def line_of(record):
        return record if holder == "record" else record.held if holder == "nested" else record.held[0]

    ann, bob = Document("ann", lambda: 1_800_000_001_000), Document("bob", lambda: 1_800_000_000_000)
    old, record = version(old_field)
    ann.table("t", old)["x"] = record
    sync(ann, bob)
    new, _ = version(new_field)
    with bob.table("t", new).edit("x") as record:
        line_of(record).rate = edited
    ann.hlc.observe(bob.hlc.now)  # so that her write is the later one
    record = ann.table("t", new)["x"]
    line_of(record).dish = "tea" if holder == "item" else "soup"
    ann.table("t", new)["x"] = record
    sync(ann, bob)
    assert line_of(ann.table("t", new)["x"]) == replace(line_of(record), rate=edited)


@dataclass
class Order:
    lines: list[Item]


@dataclass(frozen=True)
class FrozenItem:
    name: str
    count: int
    unit: str


@dataclass
class FrozenOrder:
    lines: list[FrozenItem]


@dataclass
class Line:
    dish: str
    id: int
    count: int = 1
    is_served: bool = False
    extras: list[str] = field(default_factory=list)


@dataclass
class Bill:
    lines: list[Line]


def apart(model, record):
    ann, bob = Document("ann"), Document("bob")
    ann.table("t", model)["x"] = record
    sync(ann, bob)
    return ann.table("t", model), bob.table("t", model), lambda: sync(ann, bob)


def test_in_an_edit_another_object_is_another_item():
    ann, bob, merge = apart(Order, Order([Item("tea", 1, "cup")]))
    for table, unit in ((ann, "pot"), (bob, "glass")):
        with table.edit("x") as order:
            order.lines[0] = Item("tea", 1, unit)
    merge()
    assert sorted(line.unit for line in ann["x"].lines) == ["glass", "pot"]


@pytest.mark.parametrize(
    ("record", "changed", "warnings"),
    [
        (Order([Item("tea", 1, "cup")]), lambda line: [replace(line, count=line.count + 1)], 1),
        (Order([Item("tea", 1, "cup")]), lambda line: [Item("milk", 1, "cup"), replace(line, count=9)], 1),
        (Order([Item("tea", 1, "cup")]), lambda line: [replace(line)], 0),
        (Order([Item("tea", 1, "cup")]), lambda line: [replace(line, name=f"more {line.name}")], 0),
        (Order([Item("tea", 1, "cup")]), lambda line: [line, replace(line, count=line.count + 1)], 0),
        (FrozenOrder([FrozenItem("tea", 1, "cup")]), lambda line: [replace(line, count=line.count + 1)], 0),
        (Bill([Line("tea", 1)]), lambda line: [replace(line, count=line.count + 1)], 0),
        (Bill([Line("tea", 1)]), lambda line: [replace(line, id=line.id + 1)], 0),
    ],
)
def test_a_table_warns_once_if_a_new_item_replaces_one_with_its_first_field(caplog, record, changed, warnings):
    doc = Document("ann")
    doc.table("orders", type(record))["x"] = record
    for _ in range(2):
        with doc.table("orders", type(record)).edit("x") as order:
            order.lines[-1:] = changed(order.lines[-1])
    assert len(caplog.messages) == warnings
    assert all("'orders'" in message and "`id`" in message for message in caplog.messages)


def test_in_an_edit_a_changed_first_field_keeps_the_item():
    ann, bob, merge = apart(Order, Order([Item("tea", 1, "cup")]))
    with ann.edit("x") as order:
        order.lines[0].name = "green tea"
    with bob.edit("x") as order:
        order.lines[0].count = 2
    merge()
    assert ann["x"].lines == [Item("green tea", 2, "cup")]


def test_a_frozen_item_is_matched_by_its_first_field():
    ann, bob, merge = apart(FrozenOrder, FrozenOrder([FrozenItem("tea", 1, "cup")]))
    for table, changes in ((ann, {"count": 2}), (bob, {"unit": "pot"})):
        with table.edit("x") as order:
            order.lines[0] = replace(order.lines[0], **changes)
    merge()
    assert ann["x"].lines == [FrozenItem("tea", 2, "pot")]


def test_a_form_and_its_revert_find_items_by_id_after_others_have_moved_and_changed_them():
    ann, bob, merge = apart(Bill, Bill([Line("soup", 1), Line("soup", 2), Line("tea", 3)]))
    base = ann["x"]
    with bob.edit("x") as bill:
        bill.lines[1].is_served = True
        bill.lines[:2] = [Line("soup", 4), bill.lines[1], bill.lines[0]]
    merge()
    change = ann.save("x", Bill([Line("soup", 1, 5), Line("soup", 2, 7)]), base=base)
    assert ann["x"].lines == [Line("soup", 4), Line("soup", 2, 7, True), Line("soup", 1, 5)]
    with ann.edit("x") as bill:
        bill.lines[2].count = 6
    ann.revert(change)
    assert ann["x"].lines == [Line("soup", 4), Line("soup", 2, 1, True), Line("soup", 1, 6), Line("tea", 3)]


@dataclass
class Todo:
    is_done: bool
    text: str
    owner: str = ""
    id: int | None = None


Todos = make_dataclass("Todos", [("items", list[Todo])])
Chore = make_dataclass("Chore", [("is_done", bool), ("text", str), ("owner", str, "")])
Chores = make_dataclass("Chores", [("items", list[Chore])])


@some
@given(randoms, st.sampled_from([(Todos, Todo), (Chores, Chore)]))
def test_a_save_of_items_without_an_id_keeps_each_visible_edit_on_its_item_or_is_refused(rng, models):
    """The oracle knows each item by a number, which the table does not store."""
    model, item = models
    texts = map(str, count())

    def edited(items, field):
        items = deepcopy(items)
        number = rng.choice([*items])
        action = rng.choice(["edit", "toggle", "remove", "replace", "add"])
        if action == "edit":
            setattr(items[number], field, next(texts))
        if action == "toggle":
            items[number].is_done ^= True
        if action in ("remove", "replace"):
            del items[number]
        if action in ("add", "replace"):
            items[next(texts)] = item(False, next(texts))
        return items

    for _ in range(20):
        base = {number: item(rng.random() < 0.3, next(texts)) for number in range(rng.randint(1, 3))}
        ours, theirs = edited(base, "text"), edited(base, "owner")
        table = Document("desk").table("t", model)
        table["x"] = model([*theirs.values()])
        both = [n for n in base if base[n] not in (ours.get(n), theirs.get(n))]
        expected = {n: ours.get(n) if ours.get(n) != base.get(n) else theirs.get(n) for n in ours | theirs}
        for n in set(both) & ours.keys() & theirs.keys():
            changes = {key: value for key, value in vars(ours[n]).items() if value != getattr(base[n], key)}
            expected[n] = replace(theirs[n], **changes)
        try:
            table.save("x", model([*ours.values()]), base=model([*base.values()]))
        except InvalidValue as refusal:
            assert both and "`id`" in str(refusal)
            expected = theirs
        else:
            assert all((n in ours) == (n in theirs) for n in both)
        assert sorted(map(astuple, table["x"].items)) == sorted(astuple(it) for it in expected.values() if it)


@pytest.mark.parametrize(("model", "item"), [(Todos, Todo), (Chores, Chore)])
def test_a_first_field_that_items_share_moves_no_offline_edit_to_another_item(model, item):
    ann, bob, merge = apart(model, model([item(False, "shop"), item(False, "cook")]))
    ann.save("x", model([item(False, "shop"), item(False, "sweep")]), base=ann["x"])
    with bob.edit("x") as chores:
        chores.items[1].owner = "the cook"
    merge()
    assert ann["x"].items == [item(False, "shop"), item(False, "sweep")]


def test_a_form_that_is_sent_twice_renames_an_item_without_an_id_once():
    orders = Document("desk").table("t", Order)
    base = orders["x"] = Order([Item("tae", 1, "cup")])
    for _ in range(2):
        orders.save("x", Order([Item("tea", 1, "cup")]), base=base)
    assert orders["x"].lines == [Item("tea", 1, "cup")]


def test_a_default_that_differs_at_each_read_is_no_conflict():
    def order_with(*fields):
        line = make_dataclass("Line", [("dish", str), ("count", int), *fields])
        return make_dataclass("Order", [("lines", list[line])]), line

    doc = Document("desk")
    order, line = order_with()
    doc.table("t", order)["x"] = order([line("tea", 1)])
    order, _ = order_with(("token", int, field(default_factory=count().__next__)))
    orders = doc.table("t", order)
    base = orders["x"]
    form = deepcopy(base)
    form.lines[0].count = 2
    assert [line.count for line in orders.save("x", form, base=base).new.lines] == [2]


@dataclass
class Stay:
    first: int
    last: int
    guests: Annotated[int, Counter] = 1
    paid: Literal["cash", "card"] = "cash"

    def __post_init__(self):
        if self.first > self.last:
            raise ValueError("it ends before it begins")


def test_a_save_that_breaks_a_validator_together_with_another_edit_is_refused():
    doc = Document("desk")
    stays = doc.table("t", Stay)
    base = stays["x"] = Stay(1, 9)
    stays["x"] = Stay(1, 4)
    clock = dict(doc.clock)
    with pytest.raises(InvalidValue, match="ends before"):
        stays.save("x", Stay(5, 9, guests=2), base=base)
    assert (stays["x"], dict(doc.clock)) == (Stay(1, 4), clock)


def test_a_save_keeps_a_value_that_only_a_later_model_knows():
    doc = Document("desk")
    stays = doc.table("t", Stay)
    base = stays["x"] = Stay(1, 9)
    doc.map("t").map("x")["paid"] = "voucher"
    change = stays.save("x", Stay(2, 9), base=base)
    assert doc.get("t")["x"] == {"first": 2, "last": 9, "guests": 1, "paid": "voucher"}
    assert change.new is None and change.invalid.path == ("paid",)
    with pytest.raises(InvalidValue, match="reverted"):
        stays.revert(change)


def test_a_deleted_record_is_not_saved_or_reverted_but_its_delete_is():
    stays = Document("desk").table("t", Stay)
    base = stays["x"] = Stay(1, 9)
    edited = stays.save("x", Stay(2, 9), base=base)
    deleted = stays.revert(replace(edited, old=None))
    assert (deleted.old, deleted.new, len(stays)) == (Stay(2, 9), None, 0)
    with pytest.raises(KeyError):
        stays.save("x", Stay(3, 9), base=base)
    with pytest.raises(KeyError):
        stays.revert(edited)
    stays.revert(deleted)
    assert stays["x"] == Stay(2, 9)
    stays["x"] = Stay(7, 8)
    stays.revert(deleted)
    assert stays["x"] == Stay(7, 8)


@some
@given(randoms, st.booleans())
def test_a_removed_entry_of_a_default_stays_removed_beside_a_first_edit(rng, by_snapshot):
    @dataclass
    class Menu:
        prices: dict[str, int]
        by_day: dict[str, dict[str, int]]

    def prices_of(menu):
        return menu.by_day["monday"] if is_nested else menu.prices

    is_nested = rng.random() < 0.5
    docs = [Document(actor) for actor in rng.sample("ab", 2)]
    office, till = (doc.table("t", Menu) for doc in docs)
    expected = {"soup": 4, "tea": 2, "cake": 3}
    for table in (office, till):
        table.defaults({"x": Menu(expected, {"monday": expected})})
    for number in range(10, 15):
        dish = rng.choice(["soup", "cake"])
        is_removed = rng.random() < 0.5
        with office.edit("x") as menu:
            for prices in (prices_of(menu), expected):
                prices[dish] = number
                if is_removed:
                    del prices[dish]
    with till.edit("x") as menu:
        prices_of(menu)["tea"] = expected["tea"] = 99
    sync(*docs, by_snapshot=by_snapshot)
    assert prices_of(office["x"]) == prices_of(till["x"]) == expected


@pytest.mark.parametrize("way", ["save", "edit", "assign"])
@pytest.mark.parametrize("holder", ["record", "dict", "item"])
@pytest.mark.parametrize(
    ("cls", "old", "new", "other"),
    [
        (Decimal, Decimal("3.40"), Decimal("3.4"), Decimal(5)),
        (float, 0.0, -0.0, 5.0),
        (datetime, NOON, NOON.astimezone(timezone(timedelta(hours=2))), NOON.replace(hour=5)),
        (Any, 1, 1.0, None),
        (Any, 1, True, None),
        (Any, 0.0, -0.0, None),
    ],
)
def test_an_equal_value_is_stored_as_it_is_spelt_and_loses_to_a_concurrent_edit(way, holder, cls, old, new, other):
    cell = make_dataclass("Cell", [("value", cls), ("id", int, 1)])
    model, wrap, unwrap = {
        "record": (cell, lambda cell: cell, lambda record: record),
        "dict": (dict[str, cell], lambda cell: model({"k": cell}), lambda record: record.held["k"]),
        "item": (list[cell], lambda cell: model([cell]), lambda record: record.held[0]),
    }[holder]
    if holder != "record":
        model = make_dataclass("Holder", [("held", model)])
    docs = Document("ann", lambda: 1_800_000_009_000), Document("bob", lambda: 1_800_000_000_000)
    ann, bob = (doc.table("t", model) for doc in docs)
    bob["x"] = wrap(cell(old))
    sync(*docs)
    with bob.edit("x") as record:
        unwrap(record).value = other
    if way == "save":
        ann.save("x", wrap(cell(new)), base=ann["x"])
    elif way == "assign":
        ann["x"] = wrap(cell(new))
    else:
        with ann.edit("x") as record:
            unwrap(record).value = new
    assert repr(unwrap(ann["x"]).value) == repr(new)
    sync(*docs)
    assert repr(unwrap(bob["x"]).value) == repr(new if cls is Any else other)


def test_a_value_that_is_only_spelt_differently_replaces_no_newer_one():
    @dataclass
    class Price:
        id: int
        amount: Decimal
        weight: float | None
        since: datetime

    @dataclass
    class Offer:
        title: str
        best: Price
        others: list[Price]

    def offer(title, amount, weight, since):
        price = Price(1, Decimal(amount), weight, datetime.fromisoformat(since))
        return Offer(title, price, [price])

    offers = Document("desk").table("t", Offer)
    base = offers["x"] = offer("tea", "3.40", 2.0, "2026-01-01T12:00Z")
    newer = offers["x"] = offer("tea", "3.90", 2.5, "2026-02-01T12:00Z")
    offers.save("x", offer("green tea", "3.4", 2, "2026-01-01T13:00+01:00"), base=base)
    assert offers["x"] == replace(newer, title="green tea")


def test_a_form_that_is_sent_twice_doubles_no_text_and_no_item_with_an_id():
    @dataclass
    class Tab:
        lines: list[Line]
        note: Annotated[str, Text]

    tabs = Document("desk").table("t", Tab)
    base = tabs["x"] = Tab([Line("soup", 1)], "by")
    form = Tab([Line("tea", 2), Line("soup", 1), Line("tea", 3)], "by the window")
    for _ in range(2):
        tabs.save("x", form, base=base)
    assert tabs["x"] == form
    tabs.save("x", Tab([Line("soup", 1), Line("cake", 2)], "by"), base=base)  # another form has chosen the same id
    assert sorted(line.dish for line in tabs["x"].lines) == ["cake", "soup", "tea", "tea"]


def test_fields_with_names_outside_of_ascii_are_read_by_a_class_that_has_written_nothing():
    def model():  # new strings, as in a new process
        return make_dataclass("Ware", [("".join(["grö", "ße"]), int), ("".join(["stü", "ck"]), int, 0)])

    doc = Document("desk")
    doc.map("t").map("x").update({"größe": 3, "stück": 7})
    assert astuple(doc.table("t", model())["x"]) == (3, 7)


@some
@given(randoms)
def test_the_revert_of_a_delete_brings_back_the_fields_of_a_later_model(rng):
    old, new, _ = replicas_of(rng)
    new.write(rng, "x", new.names, 1)
    sync(old.doc, new.doc)
    before = new.read()
    deleted = old.table.revert(RecordChange(id="x", old=None, new=old.table["x"], member=None, local=True))
    old.table.revert(deleted)
    sync(old.doc, new.doc)
    assert new.read() == before
    new.write(rng, "x", new.names, 2)


def test_a_restore_is_the_last_writer_of_what_it_changes():
    ann = Document("ann")
    stays = ann.table("t", Stay)
    stays["x"] = Stay(1, 9, guests=0)
    export = ann.export()
    stays["x"] = Stay(1, 9, guests=2)
    bob = Document.load(ann.snapshot(), "bob")
    bob.restore(export)
    assert [change.member for change in bob.table("t", Stay).changed("x").values()][1:3] == ["ann", "bob"]


@pytest.mark.parametrize("library", LIBRARIES)
def test_a_record_stays_when_its_only_stored_field_becomes_an_empty_list(library):
    doc = Document("desk")
    older = model_with(library, ("maybe",))
    doc.table("t", older)["x"] = older()
    table = doc.table("t", model_with(library, ("maybe", "title")))
    with table.edit("x") as record:
        record.maybe = []
    assert table["x"].maybe == []
