"""Exports are read and written in short steps, with memory that does not grow with a map."""

from __future__ import annotations

import json
import random
import tracemalloc
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from gossamer.crdt import Document, InvalidValue, Restored
from gossamer.crdt.export.capture import Capture
from gossamer.crdt.export.decoder import Decoder, decode
from gossamer.crdt.export.deletions import Deletions
from gossamer.crdt.export.encoder import encode
from gossamer.crdt.export.entries import MemorySpool
from gossamer.crdt.export.restore import Restore
from gossamer.crdt.export.scanner import Scanner
from gossamer.crdt.export.writes import finish
from tests.crdt.replicas import apart, meet
from tests.crdt.test_export import DAMAGED, SEEDS, exported, scribble
from tests.crdt.test_export_tables import declare, use

JSON = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats(allow_nan=False) | st.text(),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.text(max_size=3), inner, max_size=4),
    max_leaves=12,
)
ENCODINGS = ("utf-8", "utf-8-sig", "utf-16", "utf-16-be", "utf-32")


@dataclass
class Sale:
    item: str


@dataclass
class Shelf:
    boxes: dict[str, list[str]]


@pytest.fixture(autouse=True, scope="module")
def tiny_buffers() -> Iterable[None]:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("gossamer.crdt.export.scanner.WINDOW_BYTES", 1)
        patch.setattr("gossamer.crdt.export.entries.RUN_BYTES", 400)
        patch.setattr("gossamer.crdt.export.encoder.PART_LENGTH", 50)
        patch.setattr("gossamer.crdt.export.restore.DELETED_AT_ONCE_MAX", 1)
        yield


def walked(scanner: Scanner, depth: int) -> Any:
    """The next value. Its objects are walked down to ``depth``."""
    if depth == 0 or (first := scanner.first_key()) is None:
        return scanner.value()
    members = {key: walked(scanner, depth - 1) for key in scanner.members()}
    assert first == next(iter(members), "")
    return members


def scanned(source: str | bytes, depth: int) -> Any:
    scanner = Scanner(source)
    value = walked(scanner, depth)
    scanner.end()
    return value


@given(JSON, st.sampled_from([None, 0, 30]), st.booleans(), st.sampled_from(ENCODINGS), st.integers(0, 3))
def test_any_json_is_read_in_pieces(value: Any, indent: int | None, is_ascii: bool, encoding: str, depth: int) -> None:
    text = json.dumps({"key": value}, indent=indent, ensure_ascii=is_ascii)
    assert repr(scanned(text.encode(encoding), depth)) == repr(scanned(text, depth)) == repr(json.loads(text))


@settings(max_examples=300)
@given(JSON, st.integers(0, 3), st.sampled_from(["", *',:{}"\\\n1e']), st.sampled_from([0, 1, 10_000]), st.data())
def test_a_fault_is_found_where_json_finds_it(value: Any, depth: int, added: str, lost: int, data: Any) -> None:
    text = json.dumps({"first": value, "second": value}, indent=1)
    at = data.draw(st.integers(0, len(text)))
    text = text[:at] + added + text[at + lost :]
    try:
        json.loads(text)
    except json.JSONDecodeError as fault:
        # A comma before the end of an object has an error of its own.
        place = "line " if "trailing comma" in fault.msg else f"line {fault.lineno}, column {fault.colno}:"
        with pytest.raises(InvalidValue, match=place):
            scanned(text, depth)
    else:
        scanned(text, depth)


@pytest.mark.parametrize(
    ("message", "text"),
    [
        *DAMAGED.items(),
        ("z: the key 'a' appears twice", exported('{"a": {}, "b": 1, "c": 1, "d": 1, "e": 1, "a": 1}')),
        ("the key 'a' appears twice", exported('1, "a": {}')),
        ("the key 'values' appears twice", exported('1}, "values": {')),
        ("tables.z: the key 'c' appears twice", exported('1}, "tables": {"z": {"c": {}, "c": {}}')),
        ("tables: the key 'z' appears twice", exported('1}, "tables": {"z": {}, "z": {}')),
        ("tables.z: Expected `object`", exported('1}, "tables": {"z": 1')),
        ("z: a type tag (a key that begins with $)", exported('{"k": 1, "$map": {}}')),
        ("z: a type tag (a key that begins with $)", exported('{"$map": {}, "k": 1}')),
        ("z: $map must be an object", exported('{"$map": 1}')),
        ("z: key contains a lone surrogate", exported('{"\\ud800": 1}')),
        ('"values" must be an object', '{"format": "gossamer-export", "version": 1, "values": []}'),
        ("has version 2", '{"values": {"a": {"$newer": 1}}, "format": "gossamer-export", "version": 2}'),
    ],
    ids=lambda text: ascii(text[:30]),
)
def test_a_fault_is_named_with_tiny_buffers(message: str, text: str | bytes) -> None:
    with pytest.raises(InvalidValue) as refused:
        decode(text)
    assert message in str(refused.value)


def copy_of(doc: Document) -> Document:
    return Document.load(doc.snapshot(), "restorer")


def shuffled(text: str, rng: random.Random) -> str:
    return json.dumps(json.loads(text, object_pairs_hook=lambda pairs: dict(rng.sample(pairs, len(pairs)))))


@SEEDS
def test_neither_the_order_of_keys_nor_a_dry_run_changes_the_result(seeds: range) -> None:
    for seed in seeds:
        rng = random.Random(seed)
        ann, bob = apart("ann", "bob")
        for doc in (ann, bob):
            declare(doc)
            for _ in range(10):
                use(doc, rng)
                scribble(doc, rng)
        early = copy_of(bob)
        ann.join(bob.snapshot())
        for source, target in ((ann, early), (early, ann), (ann, Document("empty"))):
            text = source.export()
            one, other = copy_of(target), copy_of(target)
            restored = one.restore(text)
            assert other.restore(shuffled(text, rng)) == restored
            assert other.export() == one.export()
            assert Restore(copy_of(target), decode(text), is_dry_run=True).run() == restored


def shop(records: int) -> Document:
    doc = Document("shop")
    for number in range(records):
        doc.table("sales", Sale)[f"{number:05}"] = Sale("tea")
        doc.map("prices")[f"{number:05}"] = number
    return doc


def test_a_dry_run_writes_only_a_first_difference_and_the_conflicts() -> None:
    ann, bob = shop(50), Document("bob")
    for doc in (ann, bob):
        doc.map("prices").multi_value("owner").set(doc.actor)
    meet(ann, bob)
    copy = Document("copy")
    restored = Restore(copy, decode(ann.export()), is_dry_run=True).run()
    assert restored == Restored(added=["prices", "sales"], conflicts=[("prices", "owner")])
    assert copy.map("prices").keys() == ["00000", "owner"]
    assert copy.map("sales").keys() == ["00000"]


@pytest.mark.parametrize("wanted", [{}, {"prices": 1, "sales": [1]}, {"prices": {"new": 1}}])
def test_large_maps_are_deleted_one_entry_in_a_step(wanted: dict[str, Any]) -> None:
    doc = shop(50)
    left = 100
    for _ in Restore(doc, decode(Document.from_value(wanted, actor="ann").export())).steps():
        before = left
        left = sum(key.isdigit() for value in doc.value.values() if isinstance(value, dict) for key in value)
        assert before - left <= 1
    assert doc.value == wanted


def test_a_part_of_an_export_reads_few_entries() -> None:
    capture = Capture(shop(50))
    before = 0
    parts = []
    for part in encode(capture):
        parts.append(part)
        assert capture.done - before <= 5
        before = capture.done
    fields = json.loads("".join(parts))
    assert len(fields["values"]["prices"]) == len(fields["values"]["sales"]) == len(fields["tables"]["sales"]) == 50


def test_records_keep_their_marks_if_each_has_other_ones() -> None:
    doc = Document("ann")
    for number in range(300):
        doc.table("shelves", Shelf)[str(number)] = Shelf({f"box {number}": []})
    copy = Document("bob")
    copy.restore(doc.export())
    assert dict(copy.table("shelves", Shelf)) == dict(doc.table("shelves", Shelf))


def test_a_map_with_a_key_like_a_tag_is_tagged() -> None:
    doc = Document("ann")
    doc.map("m").update({"#": 1, "$a": 2})
    assert '"m": {"$map": {\n      "#": 1,\n      "$a": 2\n    }}\n' in doc.export()
    del doc.map("m")["$a"]
    assert "$map" not in doc.export()


def test_the_outermost_deletions_are_named_and_the_others_counted() -> None:
    doc = shop(50)
    export = decode(shop(10).export())
    doc.register("zone").set("eu")
    deletions = Deletions(doc, export, limit=2)
    assert sum(1 for _ in deletions.steps()) >= 100
    assert deletions.describe() == ["zone", "prices/00010", "and 79 more"]


class Discarding:
    """A spool that takes no memory, and cannot be read."""

    def write(self, parts: Iterable[bytes]) -> None: ...

    def finish(self) -> bytes:
        raise EOFError


def test_reading_keeps_no_entries_in_memory(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("gossamer.crdt.export.entries.RUN_BYTES", 10_000)
    raw = exported(json.dumps({str(number): {"item": "x" * 1000} for number in range(2000)})).encode()
    tracemalloc.start()
    try:
        with pytest.raises(EOFError):
            finish(Decoder(raw, Discarding()).steps())
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak < len(raw) / 5


@pytest.mark.parametrize("beginning", ['{"rows": [', '{"value": {"rows": ['])
def test_a_large_file_of_other_json_is_refused_at_its_beginning(beginning: str) -> None:
    decoder = Decoder(beginning + "0, " * 1_000_000, MemorySpool())
    with pytest.raises(InvalidValue, match="not an export"):
        finish(decoder.steps())
    assert decoder.done < 100_000


@pytest.mark.parametrize(("value", "subject"), [('"%s"', "a value"), ('{"a": {"note": "%s"}}', 'the value of "note"')])
def test_an_oversized_string_is_refused_before_it_is_read(value, subject):
    form = '{"format": "gossamer-export", "version": 1, "values": {"k": ' + value + "}}"
    text = (form % ("x" * 30_000_000)).encode()
    tracemalloc.start()
    try:
        with pytest.raises(InvalidValue, match=f"line 1, column .*: {subject} must be at most 262144 bytes"):
            Document("a").restore(text)
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak < 50_000_000


def test_a_text_may_be_longer_than_any_value(monkeypatch):
    monkeypatch.setattr("gossamer.crdt.export.scanner.STRING_CHARS_MAX", 1000)
    source, target = Document("source"), Document("target")
    for text in (source.text("top"), source.map("pages").text("nested")):
        text.insert(0, "x" * 200_000)
    target.restore(source.export())
    assert target.get("top") == target.get("pages")["nested"] == "x" * 200_000
