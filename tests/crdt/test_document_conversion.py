"""Documents as a whole: from a plain value, as JSON, and what takes room in them."""

from __future__ import annotations

from typing import Any

import msgpack
import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from gossamer.crdt import Change, Counter, Document, InvalidValue, Map, Text
from gossamer.crdt.core.value import pack
from gossamer.crdt.engine.json_values import from_json, to_json
from tests.laws import require_same
from tests.strategies import History, histories, values

some = settings(max_examples=50, deadline=None, suppress_health_check=[HealthCheck.too_slow])
trees = st.dictionaries(st.text(max_size=6), values, max_size=5)


@some
@given(trees)
def test_who_begins_with_the_same_value_has_it_once(value: dict[str, Any]) -> None:
    a, b = (Document.from_value(value, actor=actor, clock_ms=lambda: 5) for actor in "ab")
    assert pack(a.value) == pack(value)
    a.counter("hits!").increment()
    b.apply([Change.decode(each.encode()) for each in a.changes_since(b.clock)])
    a.join(b.snapshot())
    require_same([a, b])
    assert b.counter("hits!").value == 1
    b.delete("hits!")
    assert pack(b.value) == pack(Document.from_json(to_json(value), actor="c").value)


def test_defaults_of_two_versions_are_joined() -> None:
    a = Document.from_value({"title": "x", "tags": ["one"]}, actor="a")
    b = Document.from_value({"title": "x", "tags": ["one"], "new": {"deep": True}}, actor="b")
    a.join(b.snapshot())
    assert a.value["new"] == {"deep": True}
    assert a.value["title"] == "x"
    assert a.conflicts() == []  # they agree about the title


@some
@given(values)
def test_json_there_and_back(value: Any) -> None:
    assert pack(from_json(to_json(value))) == pack(value)


@some
@given(histories())
def test_what_a_document_wrote_as_json_is_read_whole(history: History) -> None:
    for doc in history.docs:
        assert pack(Document.from_json(doc.to_json(), actor="x").value) == pack(doc.value)


def nested(value: Any, levels: int) -> Any:
    """``value`` in so many lists and dicts."""
    for at in range(levels):
        value = [value] if at % 2 else {"k": value}
    return value


@pytest.mark.parametrize("depth", [0, 1, 15, 29, 30])
@pytest.mark.parametrize("through", ["maps", "lists"])
def test_so_is_what_is_larger_than_any_one_value(depth: int, through: str) -> None:
    """Sums, texts and depths that no register holds made a whole backup unreadable."""
    doc = Document("ann", keep_history=False)
    place: Any = doc
    while len(getattr(place, "path", ())) < depth:  # through lists by two at once
        place = place.map("m") if through == "maps" else place.list("l").append(Map)
    for _ in range(3):
        place.counter("up").increment((1 << 63) - 1)
        place.counter("down").decrement((1 << 63) - 1)
        place.bounded_counter("bounded").increment((1 << 63) - 1)
        place.text("text").append("é" * 100_000)
    value = nested(1, 32)
    place.register("register").set(value)
    place.multi_value("multi").set(value)
    place.set("set").update([value, {"x" * 600: {}}, "", -0.0, (1 << 64) - 1, float("inf")])
    place.list("list").extend([value, {"x" * 600: {}}, [], {}, b"", {"$bytes": 1}])
    place.register("keys").set({"x" * 600: 1, "": {"$dict": {"$float": "inf"}}, "$bytes": None})
    place.register("$bytes").set("AA==")
    place.register("").set({})
    if depth < 30:
        place.map("marks")["$dict"] = {"$float": 1}
        rows = place.list("rows")
        rows.extend([0, Counter, 0, Text, 0])
        for _ in range(6):
            rows.counter(1).increment((1 << 63) - 1)
            rows.text(3).append("x" * 50_000)
    for made in (Document.from_json(doc.to_json(), actor="bob"), Document.from_value(doc.value, actor="bob")):
        assert repr(made.value) == repr(doc.value)
        assert repr(Document.load(made.snapshot(), actor="cyd").value) == repr(doc.value)


def test_what_looks_like_a_mark_is_kept_apart() -> None:
    for value in ({"$bytes": "AA=="}, {"$dict": {"$float": "inf"}}, {"$float": 1}, {"$bytes": b"x"}, float("-inf")):
        assert from_json(to_json(value)) == value
    for bad in ("", "{", "NaN", '{"$bytes": "?"}', '{"$bytes": 1}', '{"$float": "x"}', "[" * 100_000, "1" * 5000):
        with pytest.raises(InvalidValue):
            from_json(bad)
    with pytest.raises(InvalidValue):
        Document.from_json("[1]", actor="a")
    with pytest.raises(InvalidValue):
        Document.from_value({"k": float("nan")}, actor="a")


@pytest.mark.parametrize(
    ("value", "path", "said"),
    [
        ({"a": {"b": [1, float("nan")]}}, ("a", "b", 1), "a.b[1]: NaN"),
        ({"cfg": {"size": (1, 2)}}, ("cfg", "size"), "cfg.size: "),
        ({"n": [[1 << 90]]}, ("n", 0, 0), "n[0][0]: "),
        ({"k": [{"x" * 600: 1 << 70}]}, ("k", 0, "x" * 600), "k[0].xxxx"),
        ({"k": [{"\ud800": 1}]}, ("k", 0), "k[0]: "), ({"k": [{"t": "\ud800"}]}, ("k", 0, "t"), "k[0].t: "),
        ({"k": {"body": b"x" * 300_000}}, ("k", "body"), "k.body: value must be at most 262144 bytes, got at least"),
        ({"k": {1: 2}}, ("k",), "k: dict keys"),
        ({1: 2}, (), "key must be a str, got int"), ({"a": {"$bytes": 1}}, None, ""),
    ],
)  # fmt: skip
def test_a_wrong_value_is_named_by_its_place(value: Any, path: Any, said: str) -> None:
    if path is None:
        with pytest.raises(InvalidValue, match=r"^a: invalid value for \$bytes"):
            Document.from_json('{"a": {"$bytes": 1}}', actor="a")
        return
    with pytest.raises(InvalidValue) as wrong:
        Document.from_value(value, actor="a")
    assert wrong.value.path == path
    assert str(wrong.value).startswith(said)


def test_a_beginning_may_be_larger_than_a_change() -> None:
    """Found by hand: a list of two megabytes was refused as if it were one value."""
    rows = [f"{at:100}" for at in range(20_000)]
    one, other = (Document.from_value({"rows": rows, "deep": {"rows": rows[:9]}}, actor=actor) for actor in "ab")
    require_same([one, other])
    assert one.list("rows").value == rows


def test_stats_say_what_takes_room() -> None:
    doc = Document("a")
    doc.text("t").append("hello")
    doc.text("t").delete(0, 2)
    doc.set("s", remove_wins=True).discard("x")
    doc.map("m").list("l").extend([1, 2, 3])
    doc.map("m").list("l").pop(0)
    stats = doc.stats()
    assert (stats["actors"], stats["operations"], stats["waiting"]) == (1, 5, 0)
    assert stats["changes"]["kept"] == 5
    rows = {key: (row["type"], row["elements"], row["removed"]) for key, row in stats["keys"].items()}
    assert rows == {"m": ("map", 1, 1), "s": ("set-remove-wins", 0, 1), "t": ("text", 3, 2)}
    assert stats["changes"]["bytes"] == sum(len(each.item()) for each in doc.changes_since({}))
    *outside, tree = msgpack.unpackb(doc.snapshot())
    assert {entry[0]: len(msgpack.packb(entry)) for entry in tree} == {
        k: row["bytes"] for k, row in stats["keys"].items()
    }
    assert stats["bytes"] == len(doc.snapshot()) == len(msgpack.packb([*outside, tree]))
    doc.compact(doc.clock)
    assert doc.stats()["changes"] == {"kept": 0, "bytes": 0}


def test_two_hundred_rounds_over_the_same_keys_leave_what_ten_leave() -> None:
    doc, sizes = Document("a", keep_history=False), {}
    for turn in range(1, 201):
        for key in range(10):
            doc.map("m")[f"k{key}"] = turn
            doc.map("m").counter(f"c{key}").increment()
            doc.set("s").add(f"k{key}")
            doc.set("strict", remove_wins=True).add(f"k{key}")
            doc.flag(f"f{key}").enable()
        for key in range(10):
            doc.map("m").delete(f"k{key}")
            doc.map("m").delete(f"c{key}")
            doc.set("s").discard(f"k{key}")
            doc.set("strict", remove_wins=True).discard(f"k{key}")
            doc.flag(f"f{key}").disable()
        sizes[turn] = len(doc.snapshot())
    assert sizes[200] <= 1.2 * sizes[10] + 60
