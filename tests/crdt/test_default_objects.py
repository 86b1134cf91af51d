"""Defaults that are opened as a counter, a set, a text or a flag."""

from random import Random

import pytest
from hypothesis import given
from hypothesis import settings as hypothesis_settings
from hypothesis import strategies as st

from gossamer.crdt import Document, TypeClash
from tests.crdt.models import send, sync

VALUES = {"stock": 50, "tags": {"new", "red"}, "note": "Welcome", "open": True}
DEFAULTS = {**VALUES, "shop": {"front": VALUES}}
either_order = pytest.mark.parametrize("actors", ["ab", "ba"])
either_rule = pytest.mark.parametrize("is_strict", [False, True])


def declaring(actor):
    doc = Document(actor)
    doc.defaults(DEFAULTS)
    return doc


def place_in(doc, is_nested):
    return doc.map("shop").map("front") if is_nested else doc


@either_rule
@pytest.mark.parametrize("is_nested", [False, True])
def test_reading_a_default_writes_nothing(is_nested, is_strict):
    doc = declaring("a")
    clock = doc.clock
    place = place_in(doc, is_nested)
    tags, note = place.set("tags", remove_wins=is_strict), place.text("note")
    assert place.counter("stock") == 50
    assert (tags, len(tags), "new" in tags, "old" in tags) == ({"new", "red"}, 2, True, False)
    assert (note, len(note), note[-1], note[::-2], note.upper()) == ("Welcome", 7, "e", "eolW", "WELCOME")
    assert place.flag("open", disable_wins=is_strict).value is True
    with pytest.raises(IndexError):
        note.insert(8, "!")
    assert doc.clock == clock


@either_rule
@pytest.mark.parametrize(
    ("key", "edit", "expected"),
    [
        ("stock", lambda it: it.decrement(50), 0),
        ("tags", lambda it: it.add("old"), ["new", "old", "red"]),
        ("tags", lambda it: it.remove("new"), ["red"]),
        ("tags", lambda it: (it.pop(), it.pop()), []),
        ("tags", lambda it: it.clear(), []),
        ("tags", lambda it: it.intersection_update({"new"}), ["new"]),
        ("note", lambda it: it.append("!"), "Welcome!"),
        ("note", lambda it: it.delete(0, 3), "come"),
        ("note", lambda it: it.replace(0, 7, "Bye"), "Bye"),
        ("note", lambda it: it.edit("Well done"), "Well done"),
        ("note", lambda it: it.clear(), ""),
        ("open", lambda it: it.disable(), False),
        ("open", lambda it: it.enable(), True),
    ],
)
def test_a_first_edit_begins_at_the_default_and_a_newcomer_does_not_undo_it(key, edit, expected, is_strict):
    def handle(doc):
        return {
            "stock": lambda: doc.counter(key),
            "tags": lambda: doc.set(key, remove_wins=is_strict),
            "note": lambda: doc.text(key),
            "open": lambda: doc.flag(key, disable_wins=is_strict),
        }[key]()

    ann, newcomer = map(declaring, "ab")
    edit(handle(ann))
    assert handle(ann).value == expected
    sync(ann, newcomer)
    assert handle(ann).value == handle(newcomer).value == expected


def check_concurrent_edits(rng, by_snapshot):
    """Each edit adds something unique or removes something of the default, so plain values say what remains."""
    is_nested, is_strict = rng.random() < 0.5, rng.random() < 0.5
    docs = [declaring(actor) for actor in rng.sample("abcd", 4)]
    stock, tags, letters, is_open = 50, {"new", "red"}, set("Welcome"), True
    for number in range(20):
        doc, other = rng.sample(docs, 2)
        place = place_in(doc, is_nested)
        note = place.text("note")
        match rng.choice(["count", "add", "discard", "insert", "erase", "disable", "send", "send"]):
            case "count":
                place.counter("stock").increment(1000)
                stock += 1000
            case "add":
                place.set("tags", remove_wins=is_strict).add(number)
                tags.add(number)
            case "discard":
                place.set("tags", remove_wins=is_strict).discard("new")
                tags.discard("new")
            case "insert":
                note.insert(rng.randint(0, len(note)), chr(0x3B1 + number))
                letters.add(chr(0x3B1 + number))
            case "erase" if "W" in note:
                note.delete(note.index("W"))
                letters.discard("W")
            case "disable":
                place.flag("open", disable_wins=is_strict).disable()
                is_open = False
            case "send":
                send(other, doc, by_snapshot)
        assert place.counter("stock").value % 1000 == 50
        assert note.count("m") == 1
    sync(*docs, by_snapshot=by_snapshot)
    place = place_in(docs[0], is_nested)
    assert place.counter("stock") == place.value["stock"] == stock
    assert place.set("tags", remove_wins=is_strict) == tags
    assert sorted(place.text("note")) == sorted([*letters, "e"])
    assert place.flag("open", disable_wins=is_strict).value is is_open
    assert docs[0].conflicts() == []


@hypothesis_settings(max_examples=hypothesis_settings.default.max_examples // 3)
@given(st.integers(), st.booleans())
def test_concurrent_first_edits_count_the_default_once(seed, by_snapshot):
    check_concurrent_edits(Random(seed), by_snapshot)


@either_order
@either_rule
@pytest.mark.parametrize("edits_first", [False, True])
def test_only_concurrent_edits_survive_a_delete(actors, is_strict, edits_first):
    def edit(doc, mark):
        doc.counter("stock").increment()
        doc.set("tags", remove_wins=is_strict).add(mark)
        doc.text("note").append(mark)

    ann, bob = map(declaring, actors)
    if edits_first:
        edit(ann, "a")
    for key in ("stock", "tags", "note"):
        ann.delete(key)
    edit(bob, "b")
    sync(ann, bob)
    assert (ann.get("stock"), ann.get("tags"), ann.get("note")) == (1, ["b"], "b")


@either_order
def test_a_delete_during_the_merge_of_two_counters_leaves_no_negative_default(actors):
    ann, bob = map(declaring, actors)
    ann.counter("stock").increment(0)
    bob.counter("stock").increment(0)
    changes = bob.changes_since({})
    send(ann, bob)
    ann.apply(changes)
    ann.delete("stock")
    ann.counter("stock").increment(10)
    assert ann.counter("stock") == 10
    sync(ann, bob)
    assert ann.counter("stock") == ann.get("stock") == 10


@either_order
@either_rule
def test_a_flag_keeps_its_rule(actors, is_strict):
    ann, bob = map(declaring, actors)
    ann.flag("open", disable_wins=is_strict).enable()
    bob.flag("open", disable_wins=is_strict).disable()
    sync(ann, bob)
    assert ann.flag("open", disable_wins=is_strict).value is not is_strict


def test_a_cursor_follows_a_letter_of_a_default():
    note = declaring("a").text("note")
    cursor = note.cursor(3)
    note.insert(0, "> ")
    assert note[cursor.index :] == "come"


def test_a_default_is_still_a_register_or_a_list():
    doc = declaring("a")
    doc.register("stock").set(doc.register("stock").value - 1)
    doc.register("open").set(False)
    doc.list("tags").append("new")
    assert (doc.get("stock"), doc.get("open"), sorted(doc.get("tags"))) == (49, False, ["new", "new", "red"])


@pytest.mark.parametrize(
    ("kind", "value"),
    [("counter", True), ("counter", 1.5), ("counter", 1 << 63), ("flag", 1), ("text", b"x"), ("bounded_counter", 5)],
)
def test_a_default_of_another_type_clashes(kind, value):
    doc = Document("a")
    doc.defaults({"k": value})
    with pytest.raises(TypeClash):
        getattr(doc, kind)("k")


def test_a_restore_brings_back_a_default_that_can_be_edited_again():
    doc = declaring("a")
    export = doc.export()
    for _ in range(2):
        doc.counter("stock").decrement()
        doc.text("note").append("!")
        doc.flag("open").disable()
        assert (doc.counter("stock"), doc.text("note"), doc.flag("open")) == (49, "Welcome!", False)
        doc.restore(export)
        assert doc.export() == export
