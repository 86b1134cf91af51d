"""Objects in lists: what a user sees, named examples, and what must not cost anything."""

from __future__ import annotations

from typing import Any

import pytest

from gossamer.crdt import (
    Change,
    Counter,
    Document,
    Flag,
    InvalidValue,
    List,
    Map,
    ObjectRemoved,
    Register,
    StrictSet,
    Text,
    TypeClash,
    fold,
)
from gossamer.crdt.types.handle import HANDLES
from tests import inside
from tests.crdt.old_rounds import discard_all
from tests.crdt.replicas import apart, collected, known_in_0_8, meet, tell
from tests.laws import joined, require_same, require_sound, state
from tests.strategies import wire


def test_two_write_in_one_object_at_once_and_both_are_there() -> None:
    ann, bob = apart("ann", "bob")
    task = ann.list("todo").append(Map)
    task["title"] = "sweep"
    meet(ann, bob)
    task["done"] = True
    bob.list("todo").map(0)["who"] = "bob"
    bob.list("todo").map(0).counter("votes").increment()
    meet(ann, bob)
    assert ann.value == {"todo": [{"done": True, "title": "sweep", "votes": 1, "who": "bob"}]}
    assert state(Document.load(ann.snapshot(), actor="cyd")) == state(ann)
    assert ann.to_json() == '{"todo":[{"who":"bob","done":true,"title":"sweep","votes":1}]}'


def test_every_type_can_be_put_in_and_shows_what_it_shows_under_a_key_before_anything_is_written() -> None:
    doc = Document("ann")
    for handle in HANDLES.values():
        made = doc.list("l").append(handle)
        assert type(made) is handle and made.value == handle(doc, ("nothing",)).value
        assert made.path == ("l", len(doc.list("l")) - 1)
        assert doc.list("l")[-1] == made.value
        assert repr(made) == f"{handle.__name__}('l/{made.path[1]}', value={made.value!r})"
    assert len(HANDLES) >= 11
    fresh = Document.load(doc.snapshot(), actor="bob")
    assert state(fresh) == state(doc) and len(fresh.list("l")) == len(HANDLES)


def test_a_handle_stays_with_its_object_wherever_it_goes() -> None:
    ann, bob = apart("ann", "bob")
    todo = ann.list("todo")
    task, note = todo.append(Map), todo.append(Text)
    todo.insert(0, "plain")
    meet(ann, bob)
    bob.list("todo").move(1, 2)
    bob.list("todo").insert(0, Counter).increment(3)
    note.append("hi")
    meet(ann, bob)
    task["title"] = "sweep"
    assert todo.value == [3, "plain", "hi", {"title": "sweep"}]
    assert (task.path, note.path, task.counter("n").path) == (("todo", 3), ("todo", 2), ("todo", 3, "n"))
    assert ann.list("todo").map(-1).value == {"title": "sweep"}
    cursor = note.cursor(1)
    note.insert(0, "oh ")
    todo.move(2, 0)
    assert cursor.index == 4 and note.path == ("todo", 0)


def test_what_is_no_object_or_another_type_is_refused_and_nothing_changed() -> None:
    doc = Document("ann")
    todo = doc.list("todo")
    todo.append(Map)["n"] = 1
    todo.append("plain")
    before = state(doc)
    for wrong, error in (
        (lambda: todo.counter(0), TypeClash), (lambda: todo.map(1), TypeClash), (lambda: todo.map(2), IndexError),
        (lambda: todo.map(-3), IndexError), (lambda: todo.map(0.0), TypeError), (lambda: doc.map("todo"), TypeClash),
        (lambda: todo.append(dict), InvalidValue), (lambda: todo.append(doc.map("m")), InvalidValue),
        (lambda: todo.insert(0.5, Map), TypeError), (lambda: todo.extend([1, Map, set()]), InvalidValue),
        (lambda: todo.__setitem__(0, Document), InvalidValue), (lambda: todo.move(0, "1"), TypeError),
        (lambda: todo.map(0).list("n"), TypeClash),
    ):  # fmt: skip
        with pytest.raises(error):
            wrong()  # type: ignore[no-untyped-call]
        assert state(doc) == before
    with pytest.raises(TypeClash) as raised:
        todo.map(1)
    assert (raised.value.path, raised.value.found, raised.value.wanted) == (("todo", 1), ("value",), "map")
    with pytest.raises(TypeClash) as raised:
        todo.map(0).list("n")
    assert (raised.value.path, raised.value.found, raised.value.wanted) == (("todo", 0, "n"), ("register",), "list")


def test_a_removed_object_is_read_as_empty_and_not_written_any_more() -> None:
    doc = Document("ann")
    todo = doc.list("todo")
    todo.append("first")
    task = todo.append(Map)
    task["n"] = 1
    below = task.list("l").append(Counter)
    assert todo.pop() == {"n": 1, "l": [0]}
    before = state(doc)
    assert (task.value, below.value, len(task), task.get("n"), task.path) == ({}, 0, 0, None, ("todo", 1))
    task.delete("n")  # nothing is there
    for write in (lambda: task.__setitem__("n", 2), lambda: task.counter("c"), below.increment):
        with pytest.raises(ObjectRemoved) as raised:
            write()  # type: ignore[no-untyped-call]
        assert raised.value.path == ("todo", 1)
    assert state(doc) == before
    doc.delete("todo")
    with pytest.raises(ObjectRemoved):
        below.increment()
    todo.append(Map)["n"] = 3
    assert task.value == {}


def test_objects_are_nested_as_deep_as_a_path_may_be() -> None:
    doc = Document("ann")
    place: List = doc.list("l")
    for _ in range(31):
        place = place.append(List)
    before = state(doc)
    for write in (lambda: place.append(Map), lambda: place.extend([1, Counter]), lambda: place.insert(0, List)):
        with pytest.raises(InvalidValue, match=r"objects are nested.* 32"):
            write()  # type: ignore[no-untyped-call]
    assert state(doc) == before
    place.append("bottom")
    meet(doc, bob := Document("bob"))
    assert bob.to_json() == '{"l":' + "[" * 32 + '"bottom"' + "]" * 32 + "}"
    assert state(Document.load(doc.snapshot(), actor="cyd")) == state(doc)
    deep: Any = {"leaf": 1}
    for _ in range(31):
        deep = {"k": [deep]}
        assert Document.from_value(deep, actor="a").value == deep  # past 32 levels as a value in the deepest
    with pytest.raises(InvalidValue, match=r"^k\[0\]\.k\[0\].*value is nested.* 32"):
        Document.from_value({"k": [{"k": [deep]}]}, actor="a")


def test_a_transaction_is_taken_back_whole() -> None:
    doc = Document("ann")
    todo = doc.list("todo")
    kept, other = todo.append(Map), todo.append(Map)
    kept.list("l").append(Counter).increment(2)
    kept["title"] = "sweep"
    other["n"] = 1
    before = state(doc)
    with pytest.raises(ZeroDivisionError), doc.transaction():
        kept["title"] = "mop"
        new = todo.insert(0, Map)
        new.text("t").append("draft")
        kept.list("l").counter(0).increment()
        todo.move(1, 2)
        del todo[1:]
        1 / 0  # noqa: B018
    assert state(doc) == before
    with pytest.raises(ZeroDivisionError), doc.transaction():
        other["m"] = 2
        todo.move(1, 0)
        other.delete("n")
        kept.list("l").pop()
        del todo[0:2]
        todo.extend([1, Map, Map, "x", Counter])
        todo.map(1)["k"] = 1
        doc.delete("todo")
        1 / 0  # noqa: B018
    assert state(doc) == before
    require_sound(doc)
    with doc.transaction():
        todo.move(0, 1)
        todo.append(Map)["n"] = 3
        del todo[0]
    assert todo.value == [{"l": [2], "title": "sweep"}, {"n": 3}]
    assert Document.load(doc.snapshot(), actor="bob").value == doc.value


def test_events_name_the_place_and_fold_to_the_value() -> None:
    ann, bob = apart("ann", "bob")
    todo = ann.list("todo")
    seen: dict[str, Any] = {}
    told: list[Any] = []

    def tell_bob() -> None:
        events = bob.apply(wire(ann.changes_since(bob.clock)))
        told.extend((each.path, each.type, each.present) for each in events)
        assert fold(seen, events) == bob.value

    task = todo.append(Map)
    task["title"] = "sweep"
    tell_bob()
    assert told == [((), "list", True), ((0, "title"), "register", True)]
    told.clear()
    todo.insert(0, "plain")
    task.map("where")["room"] = "hall"
    task.list("tags").append("x")
    tell_bob()
    assert told == [((), "list", True), ((1, "where", "room"), "register", True), ((1, "tags"), "list", True)]
    told.clear()
    task.delete("where")
    todo.move(1, 0)
    tell_bob()
    assert told == [((0, "where"), "delete", False), ((), "list", True)]
    told.clear()
    (event,) = bob.apply(wire(ann.changes_since(bob.clock)) or []) or [None]
    assert event is None


def test_an_object_that_comes_back_is_told_as_its_list() -> None:
    ann, bob = apart("ann", "bob")
    ann.list("todo").extend(["a", Map])
    ann.list("todo").map(1)["title"] = "sweep"
    meet(ann, bob)
    ann.list("todo").pop()
    bob.list("todo").map(1)["done"] = True
    value = ann.value
    events = ann.apply(wire(bob.changes_since(ann.clock)))
    assert [(each.path, each.value) for each in events] == [((), ["a", {"done": True}])]
    assert fold(value, events) == ann.value
    meet(ann, bob)
    ann.list("todo").map(1).delete("done")  # and goes again when that is gone
    meet(ann, bob)
    assert ann.value == bob.value == {"todo": ["a"]}


def test_conflicts_in_objects_are_told_with_their_index() -> None:
    ann, bob = apart("ann", "bob")
    task = ann.list("todo").append(Map)
    ann.list("todo").insert(0, Register)
    meet(ann, bob)
    for doc in (ann, bob):
        doc.list("todo").map(1)["title"] = doc.actor
        doc.list("todo").register(0).set(doc.actor)
    meet(ann, bob)
    told = [(each.path, each.shown, each.others) for each in ann.conflicts()]
    assert told == [(("todo", 0), "bob", ("ann",)), (("todo", 1, "title"), "bob", ("ann",))]
    assert ann.list("todo").conflicts() == ann.conflicts()
    assert task.conflicts() == ann.conflicts()[1:] and ann.list("todo").register(0).conflicts() == ["ann"]


def test_removed_objects_are_forgotten_when_all_have_seen_it() -> None:
    ann, bob = known_in_0_8("ann", "bob")
    todo = ann.list("todo")
    empty = len(ann.snapshot())
    for at in range(5):
        task = todo.append(Map)
        task.counter("n").increment(at)
        task.text("t").append("hello")
        task.set("s", remove_wins=True).add(at)
    tell(ann, bob)
    bob.list("todo").map(0).counter("n").increment()
    bob.list("todo").map(1).set("s", remove_wins=True).add("y")
    tell(bob, ann)
    del todo[:]
    assert ann.stats()["keys"]["todo"]["removed"] > 5
    for _ in range(3):
        tell(ann, bob)
        assert collected(ann, bob) > 0 or "todo" not in ann.stats()["keys"]
    tell(ann, bob)
    require_same([ann, bob])
    assert "todo" not in ann.stats()["keys"]
    assert len(ann.snapshot()) < empty + 8


@pytest.mark.parametrize("first", ["the purge", "the newcomer"])
def test_who_was_never_heard_of_writes_in_an_object_that_is_forgotten(first: str) -> None:
    """It stays forgotten, whichever came first: the same for all."""
    ann, bob = known_in_0_8("ann", "bob")
    todo = ann.list("todo")
    todo.extend([Map, "x", Map])
    todo.map(0)["title"] = "sweep"
    todo.move(2, 0)
    tell(ann, bob)
    copy = ann.snapshot()
    del todo[0:2]
    tell(ann, bob)
    cyd = Document.load(copy, actor="cyd")
    cyd.list("todo").map(0)["back"] = 1
    cyd.list("todo").map(1).list("l").append(Map)["back"] = 2
    said = cyd.changes_since(Document.load(copy, actor="o").clock)
    assert collected(ann, bob) > 0
    if first == "the newcomer":
        bob.apply(wire(said))
        assert bob.value["todo"] == [{"back": 1}, {"l": [{"back": 2}]}, "x"]
    tell(ann, bob)
    bob.apply(wire(said))
    ann.apply(wire(said))
    tell(bob, ann)
    assert ann.value["todo"] == ["x"]
    require_same([ann, bob, joined(ann.snapshot(), bob.snapshot(), cyd.snapshot())])
    require_same([joined(cyd.snapshot(), ann.snapshot()), joined(ann.snapshot(), cyd.snapshot())])
    require_sound(ann)


def test_a_list_of_values_has_no_table_of_objects() -> None:
    ann, bob = apart("ann", "bob")
    ann.list("l").extend([1, {"k": 2}, [3]])
    ann.list("l").move(0, 1)
    del ann.list("l")[0]
    meet(ann, bob)
    for doc in (ann, bob, Document.load(ann.snapshot(), actor="c"), joined(ann.snapshot(), bob.snapshot())):
        assert doc.find(("l",), inside.store(List)).objects is None


def test_a_document_begins_with_lists_of_objects() -> None:
    value = {"todo": [{"t": "a", "tags": ["x"]}, "plain", [], {}, [1, [{"z": None}]], b"\x00"], "n": []}
    ann, bob = (Document.from_value(value, actor=actor) for actor in ("ann", "bob"))
    assert ann.value == value
    ann.list("todo").map(0)["t"] = "A"
    bob.list("todo").map(0).list("tags").append("y")
    bob.list("todo").list(2).append(Flag)
    bob.list("todo").list(4).list(1).map(0)["z"] = 1
    meet(ann, bob)
    value["todo"] = [{"t": "A", "tags": ["x", "y"]}, "plain", [False], {}, [1, [{"z": 1}]], b"\x00"]
    assert ann.value == value
    assert Document.from_json(ann.to_json(), actor="cyd").value == value


def test_a_list_knows_what_is_in_it() -> None:
    todo = Document("ann").list("todo")
    todo.extend([Map, {"n": 1}, StrictSet])
    todo.map(0)["n"] = 2
    todo.set(2, remove_wins=True).add("x")
    assert {"n": 1} in todo and {"n": 2} in todo and ["x"] in todo and {} not in todo and "x" not in todo
    todo[1] = Map
    assert list(todo) == [{"n": 2}, {}, ["x"]] and todo[1:] == [{}, ["x"]]
    todo[0] = "plain"
    assert todo.value == ["plain", {}, ["x"]]


def test_objects_and_values_put_in_at_once_are_one_change() -> None:
    doc = Document("ann")
    made: list[Change] = []
    doc.on_change = made.append
    doc.list("l").extend([1, 2, Map, Map, 3])
    assert [type(op).__name__ for op in made[0].ops] == ["InsertValues", "InsertObjects", "InsertValues"]
    assert len(made) == 1 and doc.value == {"l": [1, 2, {}, {}, 3]}
    doc.list("l").map(2)["n"] = 1
    del doc.list("l")[1:4]
    assert len(made) == 3 and doc.value == {"l": [1, 3]}


def test_a_write_in_what_is_forgotten_with_its_list_leaves_nothing() -> None:
    """By somebody new with an old copy: it left an empty list, with which no snapshot could be read (fuzz: items)."""
    ann = Document("ann")
    ann.map("m").list("todo").append(Map)["title"] = "sweep"
    cyd = Document.load(ann.snapshot(), actor="cyd")
    ann.map("m").list("todo").pop()
    discard_all(ann)
    assert ann.stats()["keys"] == {}
    cyd.map("m").list("todo").map(0)["done"] = True
    cyd.map("m").list("todo").map(0).counter("n").increment()
    ann.apply(cyd.changes_since(ann.clock))
    assert ann.value == {} and ann.stats()["keys"] == {}
    assert Document.load(ann.snapshot(), actor="dan").digest() == ann.digest()
