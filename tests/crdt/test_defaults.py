"""``defaults``, ``setdefault`` and the empty values of ``from_value``."""

from contextlib import nullcontext
from copy import deepcopy

import msgspec
import pytest
from hypothesis import given
from hypothesis import settings as hypothesis_settings
from hypothesis import strategies as st

from gossamer.crdt import Change, Document, InvalidValue, TransactionOpen, TypeClash, fold
from gossamer.crdt.core.hlc import LOGICAL_BITS, RESTORED_STAMP
from gossamer.crdt.defaults.marks import mark_of
from gossamer.crdt.types.register import assign
from tests.crdt.models import send, sync

DEFAULTS = {"settings": {"tax": 19, "shop": {"name": "?"}}, "columns": ["todo", "doing", "done"], "cards": {}}
NOW_MS = 1_800_000_000_000
either_order = pytest.mark.parametrize("actors", ["ab", "ba"])


def declaring(actor, defaults=DEFAULTS):
    doc = Document(actor)
    doc.defaults(defaults)
    return doc


def test_defaults_read_like_maps_and_lists_and_are_written_once():
    doc = declaring("a")
    clock = doc.clock
    doc.defaults(DEFAULTS)
    columns = doc.list("columns")
    assert doc.value == DEFAULTS
    assert sorted(doc.live_keys()) == sorted(DEFAULTS)
    assert (len(columns), columns[-1], columns.index("doing"), list(columns)) == (3, "done", 1, DEFAULTS["columns"])
    assert doc.map("cards") == {}
    assert doc.clock == clock


@hypothesis_settings(max_examples=hypothesis_settings.default.max_examples // 3)
@given(st.randoms(use_true_random=True), st.booleans())
def test_a_default_is_there_once_and_never_beats_a_write_or_a_delete(rng, by_snapshot):
    """Only the first replica changes the settings, so a plain dict says what they are."""
    docs = [declaring(actor) for actor in rng.sample("abcd", 4)]
    settings = deepcopy(DEFAULTS["settings"])
    columns = set(DEFAULTS["columns"])
    for number in range(25):
        doc, other = rng.sample(docs, 2)
        shown = doc.list("columns")
        key = rng.choice(["tax", "shop"])
        match rng.choice(["set", "delete", "insert", "remove", "move", "send", "send", "declare"]):
            case "set":
                docs[0].map("settings").delete(key)
                docs[0].map("settings")[key] = settings[key] = number
            case "delete":
                docs[0].map("settings").delete(key)
                settings.pop(key, None)
            case "insert":
                shown.insert(rng.randrange(4), str(number))
                columns.add(str(number))
            case "remove" if shown:
                columns.discard(shown.pop(rng.randrange(len(shown))))
            case "move" if shown:
                shown.move(0, -1)
            case "send":
                send(other, doc, by_snapshot)
            case "declare":
                doc.defaults(DEFAULTS)
        assert docs[0].get("settings", {}) == settings
        assert len(shown) == len(set(shown))
    sync(*docs, by_snapshot=by_snapshot)
    assert docs[0].get("settings", {}) == settings
    assert sorted(docs[0].list("columns")) == sorted(columns)
    assert docs[0].conflicts() == []


@either_order
@pytest.mark.parametrize("by_snapshot", [False, True])
@pytest.mark.parametrize(
    "edit",
    [
        lambda it: it.insert(0, "new"),
        lambda it: it.insert(2, "new"),
        lambda it: it.remove("doing"),
        lambda it: it.reverse(),
        lambda it: it.clear(),
    ],
)
def test_two_first_edits_of_a_list_keep_their_places(actors, by_snapshot, edit):
    ann, bob = map(declaring, actors)
    expected = list(DEFAULTS["columns"])
    edit(expected)
    edit(ann.list("columns"))
    bob.list("columns").append("last")
    sync(ann, bob, by_snapshot=by_snapshot)
    assert ann.list("columns") == [*expected, "last"]


CARD = {"id": 1, "due": "today", "tags": ["new"], "notes": [], "shop": {"name": "?", "open": True}}


@hypothesis_settings(max_examples=hypothesis_settings.default.max_examples // 3)
@given(st.randoms(use_true_random=True), st.booleans())
def test_a_key_that_is_deleted_from_an_item_of_a_default_stays_deleted(rng, by_snapshot):
    """No replica writes a key, so a plain dict says which remain."""
    docs = [declaring(actor, {"cards": [CARD]}) for actor in rng.sample("abcd", 4)]
    expected = deepcopy(CARD)
    for doc in docs:
        doc.list("cards").append("last")
    for _ in range(8):
        doc, other = rng.sample(docs, 2)
        card = doc.list("cards").map(0)
        key = rng.choice(["due", "tags", "notes", "shop", "name"])
        if rng.random() < 0.5:
            send(other, doc, by_snapshot)
        elif key == "name":
            card.map("shop").delete(key)
            expected.get("shop", {}).pop(key, None)
        else:
            card.delete(key)
            expected.pop(key, None)
    sync(*docs, by_snapshot=by_snapshot)
    assert [card for card in docs[0].list("cards") if card != "last"] == [expected]


@either_order
@pytest.mark.parametrize("is_merged_meanwhile", [False, True])
@pytest.mark.parametrize(
    ("edit", "other_edit"),
    [
        (lambda card: card.delete("due"), lambda card: card.update(id=2)),
        (lambda card: card.delete("due"), lambda card: card.update(due="never")),
        (lambda card: card.delete("shop"), lambda card: card.map("shop").update(name="Tea")),
        (lambda card: card.list("tags").clear(), lambda card: card.delete("due")),
        (lambda card: card.update(due=card.pop("due")), lambda card: card.update(id=2)),
        (lambda card: card.update(shop=card.pop("shop")), lambda card: card.update(id=2)),
        (lambda card: (card.delete("shop"), card.map("shop").update(name="?")), lambda card: card.update(id=2)),
    ],
)
def test_deletes_in_the_copies_of_an_item_merge_like_those_in_one_item(actors, is_merged_meanwhile, edit, other_edit):
    def merged(ann, bob):
        ann.list("cards").append("last")
        bob.list("cards").append("last")
        if is_merged_meanwhile:
            send(ann, bob)
        edit(ann.list("cards").map(0))
        other_edit(bob.list("cards").map(0))
        sync(ann, bob)
        return ann.value

    with_copies = [declaring(actor, {"cards": [CARD]}) for actor in actors]
    with_one_item = [Document.from_value({"cards": [CARD]}, actor=actor) for actor in actors]
    assert merged(*with_copies) == merged(*with_one_item)


@either_order
def test_a_later_version_adds_its_defaults_and_doubles_none(actors):
    old = declaring(actors[0])
    del old.map("settings")["tax"]
    old.list("columns").remove("doing")
    new = declaring(actors[1], {"settings": {"tax": 20, "tips": True}, "columns": ["todo", "doing", "test", "done"]})
    sync(old, new)
    assert new.value == {"settings": {"shop": {"name": "?"}, "tips": True}, "columns": ["todo", "done"], "cards": {}}


@either_order
@pytest.mark.parametrize("default", ["text", ["a"], {"a": {"b": 1}}, {}])
@pytest.mark.parametrize(
    "write",
    [
        lambda doc: doc.register("k").set(0),
        lambda doc: doc.text("k").append("mine"),
        lambda doc: doc.list("k").append("mine"),
        lambda doc: doc.set("k").add("mine"),
    ],
)
def test_a_default_loses_to_a_value_of_any_type(actors, default, write):
    writer = Document(actors[0])
    write(writer)
    expected = writer.value
    newcomer = declaring(actors[1], {"k": default})
    events = writer.apply(newcomer.changes_since({}))
    assert fold(deepcopy(expected), events) == writer.value == expected
    sync(writer, newcomer)
    assert newcomer.value == expected


def test_scripts_that_declare_and_edit_leave_only_their_edits():
    server = declaring("server")

    def size_after(runs):
        for run in runs:
            script = Document(f"z{99 - run}", lambda run=run: NOW_MS + run)
            script.defaults({"tax": "x" * 1000, "columns": ["y" * 1000]})
            script.list("columns").append(run)
            sync(server, script)
        return len(server.snapshot())

    before = size_after(range(3))
    assert size_after(range(3, 13)) - before < 1000
    first, *appended = server.list("columns")
    assert (first, sorted(appended)) == ("y" * 1000, list(range(13)))


def test_a_hidden_default_does_not_return_while_a_transaction_refills_its_list():
    ann, bob = map(declaring, "ab")
    columns = ann.list("columns")
    columns.append("x")
    send(bob, ann)
    with ann.transaction():
        columns.clear()
        assert not columns
        columns.append("only")
    assert columns == ["only"]


def test_a_wrong_default_changes_nothing():
    doc = Document("a")
    with pytest.raises(InvalidValue, match=r"settings\.tax: NaN"):
        doc.defaults({"first": 1, "settings": {"tax": float("nan")}})
    with pytest.raises(TransactionOpen), doc.transaction():
        doc.defaults({"first": 1})
    assert not doc.clock


@pytest.mark.parametrize("section", ["declared", "copies", "removed"])
@pytest.mark.parametrize(
    "mark",
    [1, [[], True], [["columns"], "list", ["a"], [[1, 1 << 40]]], [["columns"], "text", "a", [[-1, 1]]], {"a": 1}],
)
def test_a_garbled_mark_stops_no_replica(section, mark):
    ann, bob = map(declaring, "ab")
    ann.list("columns").append("x")
    assign(bob, mark_of(("columns",), section), mark)
    sync(ann, bob)
    assert "x" in ann.list("columns")


@either_order
@pytest.mark.parametrize("clock", [None, lambda: NOW_MS])
@pytest.mark.parametrize("in_transaction", [False, True])
def test_setdefault_replaces_nothing(actors, clock, in_transaction):
    office, till = (Document(actor, clock) for actor in actors)
    office.map("settings")["tax"] = 7
    till.counter("starts").increment()
    with till.transaction() if in_transaction else nullcontext():
        till.counter("starts").increment()
        assert till.map("settings").setdefault("tax", 19) == 19
    sync(office, till)
    assert till.value == {"starts": 2, "settings": {"tax": 7}}


@either_order
def test_the_earlier_of_two_setdefaults_stays(actors):
    office = Document(actors[0], lambda: NOW_MS)
    till = Document(actors[1], lambda: NOW_MS + 1000)
    office.map("shop").setdefault("id", "first")
    till.map("shop").setdefault("id", "second")
    sync(office, till)
    assert till.map("shop")["id"] == "first"


def test_setdefault_writes_after_a_delete():
    settings = declaring("a").map("settings")
    del settings["tax"]
    assert settings.setdefault("tax", 5) == settings["tax"] == 5


def test_a_weak_write_keeps_its_timestamp_inside_a_frame():
    doc = Document("a", lambda: NOW_MS)
    doc.map("m")["a"] = 1
    doc.map("m").setdefault("b", 2)
    doc.map("m")["c"] = 3
    changes = doc.changes_since({})
    body = msgspec.msgpack.encode([msgspec.Raw(change.item()) for change in changes])
    assert Change.from_items("a", 1, changes[0].hlc, body, 3) == changes


def test_the_first_write_replaces_an_empty_value_of_from_value():
    ann, bob = (Document.from_value({"cards": {}, "in": {"todo": []}, "n": 0}, actor=actor) for actor in "ab")
    ann.map("cards")["1"] = "tea"
    bob.map("cards")["2"] = "milk"
    bob.map("in").list("todo").append("1")
    sync(ann, bob)
    assert ann.value == {"cards": {"1": "tea", "2": "milk"}, "in": {"todo": ["1"]}, "n": 0}
    ann.register("own").set({})
    for key in ("n", "own"):
        with pytest.raises(TypeClash):
            ann.map(key)


def test_no_reading_of_a_clock_is_taken_for_a_restored_default():
    ann, bob = (Document(actor, lambda: RESTORED_STAMP >> LOGICAL_BITS) for actor in "ab")
    ann.register("k").set(1)
    bob.register("k").set(2)
    sync(ann, bob)
    assert ann.register("k").conflicts() == [1]
