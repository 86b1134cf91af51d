"""What a method refuses changes nothing: by itself, and in a transaction that goes on."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any

import pytest

from gossamer.crdt import CrdtError, Document, Map
from tests.laws import require_same, require_sound, state

NAN = float("nan")


def filled(actor: str = "ann") -> Document:
    """With one of each, some of them nested, and one in a list."""
    doc = Document(actor)
    for place in (doc, doc.map("page"), doc.list("rows").append(Map)):
        place.counter("hits").increment(3)
        place.bounded_counter("stock").increment(2)
        place.register("title").set("Plans")
        place.set("tags").update(["a", "b"])
        place.set("staff", remove_wins=True).update(["a", "b"])
        place.list("steps").extend(["a", "b", "c"])
        place.text("note").append("abc")
        place.map("lights")["hall"] = "on"
        place.map("lights").counter("n").increment()
    return doc


def second_fails() -> Iterator[Any]:
    yield "new"
    raise ZeroDivisionError


REFUSED: dict[str, Callable[[Any], Any]] = {
    "map.update": lambda at: at.map("lights").update({"door": "shut", "n": 5}),
    "map.update of no value": lambda at: at.map("lights").update({"door": "shut", "porch": NAN}),
    "map.update by name": lambda at: at.map("lights").update(door="shut", porch=NAN),
    "map |=": lambda at: at.map("lights").__ior__({"door": "shut", "n": 5}),
    "map.update in a nested map": lambda at: at.map("lights").map("deep").update({"door": "shut", "porch": NAN}),
    "set.update": lambda at: at.set("tags").update(["new", NAN]),
    "set.update of several": lambda at: at.set("tags").update(["new"], [NAN]),
    "set.update while it is made": lambda at: at.set("tags").update(second_fails()),
    "set |=": lambda at: at.set("tags").__ior__({"new", NAN}),
    "set ^=": lambda at: at.set("tags").__ixor__({"a", "new", NAN}),
    "set.symmetric_difference_update": lambda at: at.set("tags").symmetric_difference_update(["a", "new", NAN]),
    "set.difference_update": lambda at: at.set("tags").difference_update(["a", NAN]),
    "set.intersection_update": lambda at: at.set("tags").intersection_update(["a", NAN]),
    "remove-wins set.update": lambda at: at.set("staff", remove_wins=True).update(["new", NAN]),
    "remove-wins set.difference_update": lambda at: at.set("staff", remove_wins=True).difference_update(["c", NAN]),
    "list.extend": lambda at: at.list("steps").extend(["new", NAN]),
    "list.extend while it is made": lambda at: at.list("steps").extend(second_fails()),
    "list +=": lambda at: at.list("steps").__iadd__([Map, NAN]),
    "list[a:b] =": lambda at: at.list("steps").__setitem__(slice(0, 2), ["new", NAN]),
    "list[::2] =": lambda at: at.list("steps").__setitem__(slice(None, None, 2), ["new"]),
    "list[i] =": lambda at: at.list("steps").__setitem__(0, NAN),
    "list.sort": lambda at: at.list("steps").sort(key=lambda each: 1 if each == "a" else each),
    "list.move": lambda at: at.list("steps").move(5, 0),
    "text.replace": lambda at: at.text("note").replace(0, 1, "\ud800"),
    "text.edit": lambda at: at.text("note").edit("xyz\ud800"),
    "text.insert": lambda at: at.text("note").insert(9, "x"),
    "text.delete": lambda at: at.text("note").delete(1, 9),
    "text +=": lambda at: at.text("note").__iadd__("\ud800"),
    "counter +=": lambda at: at.counter("hits").__iadd__(1.5),
    "bounded -=": lambda at: at.bounded_counter("stock").__isub__(9),
    "bounded.transfer": lambda at: at.bounded_counter("stock").transfer(9, to="bob"),
    "register.set": lambda at: at.register("title").set([1, NAN]),
}
REFUSALS = (CrdtError, TypeError, ValueError, IndexError, ZeroDivisionError)


@pytest.mark.parametrize("place", ["top", "map", "list"])
@pytest.mark.parametrize("what", REFUSED)
def test_what_is_refused_changes_nothing(what: str, place: str) -> None:
    def at(doc: Document) -> Any:
        return doc if place == "top" else doc.map("page") if place == "map" else doc.list("rows").map(0)

    alone = filled()
    before = state(alone)
    with pytest.raises(REFUSALS):
        REFUSED[what](at(alone))
    assert state(alone) == before
    doc, twin = filled(), filled()  # the twin is never asked for what is refused
    for each in (doc, twin):
        with each.transaction():
            at(each).map("lights")["before"] = 1
            at(each).text("note").append("x")
            at(each).list("steps").append(Map)["x"] = 1
            shown = each.value
            if each is doc:
                with pytest.raises(REFUSALS):
                    REFUSED[what](at(doc))
                assert doc.value == shown
            at(each).list("steps").append(Map)["y"] = 1
            at(each).text("note").append("y")
            at(each).set("tags").add("after")
    assert [change.encode() for change in doc.changes_since({})] == [each.encode() for each in twin.changes_since({})]
    assert state(doc) == state(twin)
    require_sound(doc)
    reader = Document("reader")
    reader.apply(doc.changes_since({}))
    require_same([doc, reader])


def test_a_refusal_in_a_refusal_and_then_all_of_it() -> None:
    doc = filled()
    before = state(doc)

    def late() -> Iterator[Any]:
        doc.list("steps").insert(0, Map)["x"] = 1
        with pytest.raises(CrdtError):
            doc.map("lights").update({"door": "shut", "n": 5})
        doc.delete("page")
        yield "new"
        yield NAN

    with pytest.raises(ZeroDivisionError), doc.transaction():
        doc.set("tags").discard("a")
        shown = doc.value
        with pytest.raises(CrdtError):
            doc.set("tags").update(late())
        assert doc.value == shown
        doc.list("steps").clear()
        raise ZeroDivisionError
    assert state(doc) == before
    require_sound(doc)
