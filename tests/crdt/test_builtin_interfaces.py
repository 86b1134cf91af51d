"""Handles used as Python's own: the same words do on ours what they do on a dict, set, list, str or int."""

from __future__ import annotations

from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from gossamer.crdt import (
    Bounded,
    Counter,
    Document,
    Flag,
    InvalidValue,
    List,
    Map,
    Multi,
    Register,
    Set,
    StrictSet,
    Text,
)
from gossamer.crdt.sequence.arranging import moves
from gossamer.crdt.types.handle import HANDLES, Handle

SET = """
x == {"a", "b"}; {"a", "b"} == x; x != {"a"}; x == frozenset("ab"); x == {"a": 1, "b": 2}.keys(); x == 5; x == None
x | {"c"}; {"c"} | x; x & {"a", "c"}; {"a"} & x; x - {"a"}; {"a", "c"} - x; x ^ {"a", "c"}; {"c"} ^ x; x | ["c"]
x - "a"; x <= {"a", "b"}; x < {"a", "b"}; x >= {"a"}; x > {"a"}; {"a"} < x; {"a"} >= x; x <= ["a", "b"]
x.union(["c"], "d"); x.intersection(["a", "c"]); x.difference("a"); x.symmetric_difference("ac"); x.copy(); set(x)
x.isdisjoint(["c"]); x.issubset("abc"); x.issuperset("a"); len(x); sorted(x); "a" in x; "c" in x; bool(x); x == x
x |= {"c"}; x &= {"a", "c"}; x -= {"a", "c"}; x ^= {"a", "c"}; x |= ["c"]; x.add("c"); x.discard("c"); x.remove("a")
x.remove("c"); x.clear(); x.update("cd", ["e"]); x.update(); x.difference_update("a")
x.intersection_update("ac", "a"); x.symmetric_difference_update("ac"); x |= x; x -= x; x ^= x; x.update(x)
x.difference_update(x); x |= {"c"}; x <<= 1
"""
MAP = """
x == {"b": 2, "a": 1}; {"a": 1, "b": 2} == x; x == {"a": 1}; x == [("a", 1)]; x != {}; "a" in x; 1 in x; x["a"]
x["c"]; x.get("a"); x.get("c"); x.get("c", 3); x.setdefault("a", 9); x.setdefault("c", 3); x.setdefault("c")
x.pop("a"); x.pop("c"); x.pop("c", 3); x.popitem(); x.clear(); x.update({"c": 3}); x.update(c=3)
x.update({"a": 3}, c=4); x.update([("c", 3)]); x |= {"c": 3}; x |= [("c", 3)]; x |= x; x | {"a": 3}
{"a": 3, "c": 4} | x; x | [("c", 3)]; dict(x); {**x}; list(x); list(x.keys()); list(x.values()); list(x.items())
list(reversed(x)); len(x); bool(x); x.copy(); x < {}; x.update(5); x["c"] = 3; del x["a"]; del x["c"]; x["a"] += 1
x["c"] += 1; sorted(x); max(x, key=x.get); x.update()
"""
LIST = """
x == ["b", "a", "b", "d"]; ["b", "a", "b", "d"] == x; x == ("b", "a", "b", "d"); x != []; x < ["c"]; ["a"] > x; x[0]
x[-1]; x[9]; x[1:]; x[::-1]; x + ["c"]; ["c"] + x; x + ("c",); x += ["c"]; x += "cd"; x += x; x.append("c")
x.extend("cd"); x.insert(1, "c"); x.insert(-9, "c"); x.remove("b"); x.remove("c"); x.index("b"); x.index("b", 1)
x.index("b", 1, 2); x.index("b", -1); x.count("b"); x.count("c"); x.clear(); x.reverse(); x.sort()
x.sort(reverse=True); x.sort(key=lambda each: each == "b"); x.copy(); x.pop(); x.pop(0); x.pop(9); x[0] = "c"
x[9] = "c"; x[1:] = "cde"; x[:0] = ["c"]; x[::2] = "cd"; x[::2] = "c"; x[2:1] = "c"; x[9:] = "c"; x[::-1] = "cde"
del x[0]; del x[1:]; del x[::2]; "a" in x; "c" in x; len(x); bool(x); sorted(x); list(reversed(x)); max(x); "".join(x)
x[1:1] = []
"""
TEXT = """
x == "abcab"; "abcab" == x; x != "ab"; x == 5; x < "b"; "b" > x; "bc" in x; "x" in x; x[0]; x[-1]; x[1:3]; x[9]
len(x); bool(x); x + "!"; "!" + x; x + 1; x += "!"; str(x); f"{x}"; f"{x:>9}"; list(x); x.upper(); x.lower()
x.title(); x.casefold(); x.split("b"); x.split(); x.splitlines(); x.strip("a"); x.startswith("ab")
x.startswith(("x", "a")); x.endswith("ab"); x.find("b", 2); x.find("x"); x.rfind("a"); x.index("b"); x.index("x")
x.rindex("b"); x.count("ab"); x.partition("c"); x.rpartition("a"); x.encode(); x.isspace(); x.replace("ab", "x")
x.replace("ab", "x", 1); x.encode("ascii", errors="ignore"); x == x; max(x)
"""
NUMBER = """
x == 3; 3 == x; x == 3.0; x != 4; x < 4; x <= 3; x > 3; x >= 4; 4 > x; 2 >= x; x == "3"; x < "3"; int(x); bool(x)
x += 2; x -= 2; x += -2; x -= -2; sorted([x, 1, 9]); min(x, 4)
"""
OURS: dict[str, Any] = {
    "set": (SET, {"a", "b"}), "remove-wins set": (SET, {"a", "b"}), "map": (MAP, {"a": 1, "b": 2}),
    "list": (LIST, ["b", "a", "b", "d"]), "text": (TEXT, "abcab"), "counter": (NUMBER, 3), "bounded": (NUMBER, 3),
}  # fmt: skip
WORDS = [(kind, word) for kind, (words, _) in OURS.items() for word in words.strip().replace("\n", "; ").split("; ")]


def made(kind: str, place: Any) -> Any:
    """A handle that shows what ``OURS`` has for it."""
    match kind:
        case "set" | "remove-wins set":
            handle = place.set("x", remove_wins=kind != "set")
            handle.update("ab")
        case "map":
            handle = place.map("x")
            handle.update({"a": 1, "b": 2})
        case "list":
            handle = place.list("x")
            handle.extend("babd")
        case "text":
            handle = place.text("x")
            handle.append("abcab")
        case _:
            handle = place.counter("x") if kind == "counter" else place.bounded_counter("x")
            handle.increment(3)
    return handle


def outcome(words: str, x: Any) -> Any:
    """What an expression gives, or which error; and what ``x`` holds then."""
    names: dict[str, Any] = {"x": x}
    before = x
    try:
        try:
            code = compile(words, "words", "eval")
        except SyntaxError:
            exec(words, names)
            gives = None
        else:
            gives = eval(code, names)
    except (LookupError, ValueError, TypeError) as wrong:
        gives = next(each for each in (KeyError, IndexError, ValueError, TypeError) if isinstance(wrong, each))
    if hasattr(before, "path"):
        assert names["x"] is before, "bound to something else"
    return plain(gives), plain(names["x"])


def plain(thing: Any) -> Any:
    """Without handles; of a set only its elements count."""
    if isinstance(thing, list):
        return [plain(each) for each in thing]
    if not hasattr(thing, "path"):
        return thing
    return set(thing.value) if hasattr(thing, "isdisjoint") else thing.value


@pytest.mark.parametrize(("kind", "words"), WORDS)
def test_the_same_words_do_the_same(kind: str, words: str) -> None:
    doc, theirs = Document("ann"), OURS[kind][1]
    theirs = theirs.copy() if hasattr(theirs, "copy") else theirs
    expected = outcome(words, theirs)
    assert outcome(words, made(kind, doc)) == expected
    assert len(doc.changes_since({})) <= 2, "several changes"
    with doc.transaction():
        nested = made(kind, doc.list("l").append(Map))
        assert outcome(words, nested) == expected


def test_every_handle_equals_its_value_and_is_as_true() -> None:
    doc = Document("ann")
    for kind, handle in HANDLES.items():
        empty = handle(doc, (kind,))
        assert empty == empty.value and not empty and empty != "something else"
    doc.register("register").set({"a": [0]})
    doc.multi_value("multi").set(0)
    doc.flag("flag").enable()
    doc.flag("flag-disable-wins", disable_wins=True).enable()
    doc.set("set").update([1, 1.0, True, [1], {"a": 1}])
    doc.list("list").append(Map)
    for kind in doc.live_keys():
        full = HANDLES[kind](doc, (kind,))
        assert full == full.value == HANDLES[kind](doc, (kind,)) and full
    doc.counter("counter").increment(5)
    doc.counter("counter").decrement(5)
    assert not doc.counter("counter") and doc.counter("counter") in (0, 1)


def test_a_handle_as_a_key_stands_for_its_place() -> None:
    """Programs keep handles in dicts and sets. Two that show the same are two; one that changes is found again."""
    doc, other = Document("ann"), Document("bob")
    ann, bob, late = doc.set("ann"), doc.set("bob"), other.set("ann")
    names = {ann: "ann", bob: "bob", late: "late"}
    assert len(names) == 3 and ann == bob == late
    ann.add("x")
    assert names[ann] == names[doc.set("ann")] == "ann" and {bob, ann, doc.set("bob")} == {ann, bob}
    inside = doc.list("l").append(Map)
    names[inside] = "inside"
    doc.list("l").insert(0, 1)
    assert names[doc.list("l").map(1)] == "inside"


def test_a_set_of_what_no_python_set_holds() -> None:
    doc = Document("ann")
    odd = doc.set("odd")
    odd.update([{"a": 1}, "b"])
    assert odd != {"b"} and odd == odd.value and odd == doc.set("odd")
    for combine in (lambda: odd | {"c"}, lambda: odd <= {"b"}, odd.copy):
        with pytest.raises(TypeError, match=r"\.value"):
            combine()
    odd.intersection_update([{"a": 1}])
    assert odd == [{"a": 1}]


def test_a_pop_takes_one() -> None:
    for wins in (False, True):
        members = Document("ann").set("s", remove_wins=wins)
        members.update("abc")
        assert {members.pop() for _ in range(3)} == {*"abc"} and not members
        with pytest.raises(KeyError):
            members.pop()


def test_to_clear_takes_one_operation_and_nothing_of_another_type() -> None:
    doc = Document("ann", keep_history=False)
    members, fields = doc.set("s"), doc.map("m")
    for at in range(10):
        members.update(f"{each}" * 20 for each in range(at * 5000, at * 5000 + 5000))
    for each in range(1000):
        fields.counter(f"{each}").increment()
    before = doc.clock["ann"]
    members.clear()
    fields.clear()
    assert (doc.value, doc.clock["ann"]) == ({}, before + 2)
    doc.counter("s").increment()
    doc.counter("m").increment()
    members.clear()
    fields.clear()
    assert doc.value == {"m": 1, "s": 1}


def test_to_clear_a_remove_wins_set_beats_who_adds_beside_it() -> None:
    ann, bob = Document("ann"), Document("bob")
    ann.set("staff", remove_wins=True).add("cyd")
    bob.apply(ann.changes_since({}))
    ann.set("staff", remove_wins=True).clear()
    bob.set("staff", remove_wins=True).add("cyd")
    ann.join(bob.snapshot())
    assert ann.set("staff", remove_wins=True) == set()


def test_what_is_read_is_a_copy_and_to_assign_it_is_refused() -> None:
    """``m["tags"] |= …`` reads a plain list, changes that, and would put a register in the place of the set."""
    doc = Document("ann")
    fields = doc.map("m")
    fields.set("tags").add("a")
    fields.map("child")["a"] = 1
    fields.counter("n").increment()
    before = doc.value
    for words in ('m["tags"] |= {"b"}', 'm["tags"] += ["b"]', 'm["child"] |= {"b": 2}', 'm["n"] += 1'):
        with pytest.raises(TypeError):
            exec(words, {"m": fields})
    assert doc.value == before


@pytest.mark.parametrize("kind", [Bounded, Counter, Flag, List, Map, Multi, Register, Set, StrictSet, Text])
def test_a_handle_is_no_value_and_what_to_do_instead_is_said(kind: type[Handle]) -> None:
    doc = Document("ann")
    handle = kind(doc, ("x",))
    writes = (
        doc.register("r").set, doc.multi_value("m").set, doc.set("s").add, doc.list("l").append,
        lambda value: doc.list("l").extend([value]),
        lambda value: doc.map("m").update(a=value), lambda value: doc.register("r").set({"a": [value]}),
    )  # fmt: skip
    for write in writes:
        with pytest.raises(InvalidValue, match=r"handle.*\.value"):
            write(handle)
    with pytest.raises(InvalidValue, match=rf"class {kind.__name__}; create the object .* \.map\(key\)"):
        doc.map("m")["a"] = kind
    assert doc.value == {}


@given(st.permutations(range(9)))
def test_moves_bring_a_list_into_order_and_are_few(order: list[int]) -> None:
    now = [*range(9)]
    made = list(moves(order))
    for source, to in made:
        now.insert(to, now.pop(source))
    assert now == order
    assert len(made) <= sum(element != at for at, element in enumerate(order))


@settings(max_examples=50)
@given(st.lists(st.integers(0, 5), max_size=8))
def test_sorting_is_stable_and_keeps_objects(values: list[int]) -> None:
    numbered = Document("ann").list("l")
    for at, value in enumerate(values):
        numbered.append(Map).update({"value": value, "at": at})
    handles = [numbered.map(at) for at in range(len(values))]
    numbered.sort(key=lambda each: each["value"])
    assert numbered == sorted(numbered.value, key=lambda each: (each["value"], each["at"]))
    assert [each["at"] for each in handles] == [*range(len(values))]
