"""An export keeps values and types, and a restore writes only what differs."""

from __future__ import annotations

import json
import random
import re
from contextlib import suppress
from typing import Any

import pytest
from hypothesis import given, settings

from gossamer.crdt import (
    CHANGE_BYTES_MAX,
    DEPTH_MAX,
    Bounded,
    Counter,
    Document,
    Flag,
    InvalidValue,
    List,
    Map,
    Multi,
    Register,
    Restored,
    Set,
    StrictFlag,
    StrictSet,
    Text,
    TypeClash,
)
from gossamer.crdt.types.counter import CounterStore
from tests.crdt.network import ALL, Network
from tests.crdt.replicas import apart, meet
from tests.strategies import values, wire
from tests.test_docs import ROOT

# By the names of their types, since the first one is visible after a clash.
TYPES = (Bounded, Counter, Flag, StrictFlag, List, Map, Multi, Register, Set, StrictSet, Text)
VALUES = (None, 1, 1.0, True, -0.0, 0.1, float("inf"), 2**64 - 1, b"\xff", "é\r\n\u2028", [], {}, {"$counter": [b""]})
KEYS = ("a", "b", "$text", "")


def typed(place: Any) -> Any:
    """Values and types, as a program finds them through handles."""
    if isinstance(place, Multi):
        return repr(place.value[:1])
    if not isinstance(place, Document | Map | List):
        return repr(place.value)
    found = {}
    for step, value in enumerate(place.value) if isinstance(place, List) else place.value.items():
        found[step] = repr(value)
        for kind in TYPES:
            with suppress(TypeClash, InvalidValue):  # the deepest list can hold no object
                found[step] = (kind.__name__, typed(place.object(step, kind)))
                break
    return found


def scribble(place: Any, rng: random.Random) -> None:
    """Write any type at any depth."""
    match place:
        case Document() | Map() | List() if rng.random() < 0.8:
            kinds = rng.sample((*TYPES, Map, Map, List, List), len(TYPES) + 4)
            step = rng.randint(0, len(place)) if isinstance(place, List) else rng.choice(KEYS)
            if isinstance(place, List) and step == len(place):
                place.append(kinds[0])
            for kind in kinds:
                with suppress(TypeClash):
                    child = place.object(step, kind)
                    for _ in range(rng.randrange(4)):
                        scribble(child, rng)
                    return
        case Document() | Map():
            place.delete(rng.choice(KEYS))
        case List():
            start = rng.randint(0, len(place))
            place[start : start + rng.randrange(2)] = rng.sample(VALUES, rng.randrange(3))
        case Counter():
            place += rng.choice((0, -2, 2**63 - 1))
        case Bounded():
            place.increment(rng.choice((0, 3, 2**63 - 1)))
        case Flag():
            rng.choice((place.enable, place.disable))()
        case Register():
            place.set(rng.choice(VALUES))
        case Set():
            rng.choice((place.add, place.add, place.discard))(rng.choice(VALUES))
        case Text():
            place.insert(rng.randint(0, len(place)), rng.choice(("one ", "🌷\r\n")))


def as_javascript_saves(text: str) -> str:
    def number(digits: str) -> float:
        value = float(digits)
        return int(value) if value.is_integer() else value

    return json.dumps(json.loads(text, parse_int=number, parse_float=number))


def require_restores(source: Document, target: Document) -> None:
    text = as_javascript_saves(source.export())
    doc = Document.load(target.snapshot(), "restorer")
    peer = Document.load(target.snapshot(), "peer")
    restored = doc.restore(text)
    peer.apply(wire(doc.changes_since(peer.clock)))
    assert typed(doc) == typed(peer) == typed(source)
    assert restored.added == sorted(source.value.keys() - target.value.keys())
    assert restored.deleted == sorted(target.value.keys() - source.value.keys())
    assert (repr(doc.value) == repr(source.value)) == (not restored.conflicts)
    assert doc.restore(text) == Restored(conflicts=restored.conflicts)
    assert doc.clock == peer.clock


SEEDS = pytest.mark.parametrize("seeds", [range(10), pytest.param(range(10, 300), marks=pytest.mark.soak)])


@SEEDS
def test_every_type_is_restored_at_any_depth(seeds: range) -> None:
    for seed in seeds:
        rng = random.Random(seed)
        early = Document("ann")
        for _ in range(15):
            scribble(early, rng)
        late = Document.load(early.snapshot(), "bob")
        for _ in range(10):
            scribble(late, rng)
        require_restores(early, late)
        require_restores(late, early)
        require_restores(late, Document("empty"))


@SEEDS
def test_what_concurrent_writes_left_is_restored(seeds: range) -> None:
    for seed in seeds:
        rng = random.Random(seed)
        network = Network(rng) if seed % 2 else Network(rng, ("list", "inside", rng.choice(ALL)), [("a",)])
        network.run(80)
        for source in network.docs:
            require_restores(source, rng.choice([*network.docs, Document("empty")]))


@settings(max_examples=40)
@given(values)
def test_any_plain_value_is_restored(value: Any) -> None:
    doc = Document("ann")
    doc.register("register").set(value)
    doc.list("list").append(value)
    doc.set("set").add(value)
    require_restores(doc, Document("empty"))


def test_concurrent_edits_of_what_did_not_differ_stay() -> None:
    ann, bob = apart("ann", "bob")
    ann.map("settings").update(tax=19, name="shop")
    ann.text("note").append("buy milk today")
    for title in "abc":
        ann.list("cards").append(Map)["title"] = title
    text = ann.export()
    ann.map("settings")["tax"] = 7
    ann.text("note").delete(0, 4)
    del ann.list("cards")[0]
    meet(ann, bob)
    bob.map("settings")["name"] = "till"
    bob.text("note").edit("milk")
    bob.list("cards").map(0)["title"] = "B"
    assert ann.restore(text) == Restored(changed=["cards", "note", "settings"])
    meet(ann, bob)
    cards = [{"title": title} for title in "aBc"]
    assert bob.value == {"settings": {"tax": 19, "name": "till"}, "note": "buy milk", "cards": cards}


def test_concurrent_values_are_kept_or_reported() -> None:
    ann, bob, empty = apart("ann", "bob", "empty")
    ann.map("m").multi_value("owner").set("ann")
    bob.map("m").multi_value("owner").set("bob")
    meet(ann, bob)
    assert bob.restore(ann.export()) == Restored()
    assert empty.restore(ann.export()) == Restored(added=["m"], conflicts=[("m", "owner")])


def test_a_restore_in_a_transaction_is_one_change() -> None:
    ann = Document.from_value({"a": [1, {"b": 2}], "c": 3}, actor="ann")
    bob = Document("bob")
    with bob.transaction():
        bob.restore(ann.export())
    assert bob.value == ann.value
    assert len(bob.changes_since({})) == 1


def test_the_empty_containers_of_an_initial_value_stay_usable() -> None:
    doc = Document("bob")
    doc.restore(Document.from_value({"rows": [{"tags": []}], "names": {}}, actor="ann").export())
    doc.list("rows").map(0).list("tags").append("a")
    doc.map("names")["b"] = 1
    assert doc.value == {"rows": [{"tags": ["a"]}], "names": {"b": 1}}


def test_objects_larger_than_a_change_and_the_deepest_ones_are_restored() -> None:
    doc = Document("ann")
    for letter in "abcdef":
        large = letter * (CHANGE_BYTES_MAX // 5)
        doc.text("text").append(large)
        doc.list("list").append(large)
        doc.set("set").add(large)
        doc.map("map")[letter] = large
    deepest = doc.list("deep")
    for _ in range(DEPTH_MAX - 1):
        deepest = deepest.append(List)
    deepest.append(json.loads("[" * DEPTH_MAX + "]" * DEPTH_MAX))
    require_restores(doc, Document("empty"))


def test_more_counters_than_one_delete_can_name_are_deleted() -> None:
    doc = Document("ann")
    doc.list("days").append("first")
    votes = doc.list("days").append(Map)
    for letter in "abcdefghij":
        votes = votes.map(letter * 500)
    for number in range(CHANGE_BYTES_MAX // 5000):
        votes.counter(str(number)).increment()
    require_restores(Document("empty"), doc)


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-16-be", "utf-32"])
def test_a_file_is_read_as_editors_save_it(encoding: str) -> None:
    ann, bob = apart("ann", "bob")
    ann.text("é").append("🌷\n")
    bob.restore(ann.export().replace("\n", "\r\n").encode(encoding))
    assert typed(bob) == typed(ann)
    assert bob.restore("\ufeff" + ann.export()) == Restored()


def exported(last: str) -> str:
    return '{"format": "gossamer-export", "version": 1,\n"values": {"a": 1, "z": ' + last + "}}"


DAMAGED = {
    "line 1, column 1: the export ends too early": "",
    "line 2, column 27: the export ends too early": exported("1")[:-1],
    "line 2, column 25: the export is not valid JSON": exported("yes"),
    "line 2: the export is neither UTF-8": exported('"é"').encode("latin-1"),
    "not an export": '{"a": 1}',
    "version 2": exported("1").replace("1", "2"),
    "unknown field `valeus`": exported("1").replace("values", "valeus"),
    "tables.z.c1: Invalid enum": exported('1}, "tables": {"z": {"c1": {"state": "new"}}'),
    "is reserved": exported('1}, "tables": {"$gossamer/z": {}'),
    "z: the key 'k' appears twice": exported('{"k": 1, "k": 2}'),
    "z[1]: unknown type '$countr'": exported('[1, {"$countr": 1}]'),
    "z: a type tag (a key that begins with $)": exported('{"$counter": 1, "k": 2}'),
    "z: $counter must be an integer": exported('{"$counter": true}'),
    "z: a bounded counter cannot": exported('{"$bounded": -1}'),
    "z: counter of 100 bits": exported(f'{{"$counter": {2**99}}}'),
    "z: integer does not fit in 64": exported(str(2**64)),
    "z.k: NaN": exported('{"k": NaN}'),
    "z: the number is too large": exported("1e999"),
    "z[0]: '?' is not valid for $bytes": exported('{"$set": [{"$bytes": "?"}]}'),
    "z: '$text' is not allowed in a plain": exported('{"$value": {"$text": ""}}'),
    "z: text contains a lone surrogate": exported('{"$text": "\\ud800"}'),
    "z: key must be at most 512 bytes, got 513": exported(json.dumps({"k" * 513: 1})),
    "z: value must be at most": exported(json.dumps("x" * 300_000)),
    "nested deeper than 32": exported("[" * 33 + "]" * 33),
    "nested too deep": exported('{"$value": ' + "[" * 5000 + "]" * 5000 + "}"),
}


@pytest.mark.parametrize("message", DAMAGED)
def test_a_damaged_export_changes_nothing(message: str) -> None:
    doc = Document("ann")
    with pytest.raises(InvalidValue, match=re.escape(message)):
        doc.restore(DAMAGED[message])
    assert not doc.clock


def test_a_custom_type_is_refused_with_its_path(monkeypatch: pytest.MonkeyPatch) -> None:
    doc = Document("ann")
    doc.list("scores").append(Map).counter("best").increment()
    monkeypatch.setattr(CounterStore, "kind", "maximum")
    with pytest.raises(InvalidValue, match=r"scores\[0\].best: .*'maximum'"):
        doc.export()


def test_the_guide_runs_and_shows_its_file() -> None:
    by_language = dict(
        re.findall(r"```(\w+)\n(.*?)```", (ROOT / "docs/guides/export-import.md").read_text("utf-8"), re.DOTALL)
    )
    names: dict[str, Any] = {}
    exec(by_language["python"], names)
    assert names["text"] == by_language["json"].replace('  "space": "shop",\n', "")  # only a space has a name
