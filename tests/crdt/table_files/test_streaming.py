"""A file is read in blocks and batches: their borders change nothing, and memory does not grow with the file."""

from __future__ import annotations

import csv
import io
import json
import tracemalloc
from dataclasses import dataclass
from datetime import date
from typing import Any

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from gossamer.crdt.table_files.problems import BadFile
from gossamer.crdt.table_files.reading import open_table
from tests.crdt.table_files.support import read_table
from tests.crdt.table_files.test_round_trip import PROOF, SALES, SAVINGS, Sale, Saving


@dataclass
class Reading:
    place: str
    value: float = 0
    day: date | None = None


def shrink(patch: pytest.MonkeyPatch, block_bytes: int, batch_rows: int) -> None:
    patch.setattr("gossamer.crdt.table_files.source.BLOCK_BYTES", block_bytes)
    patch.setattr("gossamer.crdt.table_files.sheet.BATCH_ROWS", batch_rows)


def outcome(content: bytes, cls: Any, id_name: str | None = None) -> Any:
    try:
        return read_table(content, cls, id_name).entries
    except BadFile as refused:
        return str(refused), refused.count


@given(st.lists(SALES, max_size=3), SAVINGS, st.integers(1, 40), st.integers(1, 3))
def test_the_borders_in_a_csv_file_change_nothing(sales: list[Sale], saving: Saving, block: int, batch: int) -> None:
    content = saving.save([*sales, PROOF])
    whole = read_table(content, Sale, encoding=saving.named_encoding).entries
    with pytest.MonkeyPatch.context() as patch:
        shrink(patch, block, batch)
        assert read_table(content, Sale, encoding=saving.named_encoding).entries == whole


@given(
    st.lists(st.fixed_dictionaries({"place": st.text(max_size=4), "value": st.floats(-1e9, 1e9)}), max_size=4),
    st.booleans(),
    st.sampled_from(["\n", "\r\n", "\r"]),
    st.integers(1, 20),
    st.integers(0, 200),
)
@example([{"place": "", "value": 0.0}, {"value": 2.5886872443619482e-55, "place": ""}], False, "\n", 1, 41)
def test_json_is_read_in_blocks(objects: list[Any], is_array: bool, line_end: str, block: int, cut: int) -> None:
    lines = [json.dumps(objects, indent=1)] if is_array else [json.dumps(each, ensure_ascii=False) for each in objects]
    content = "\n".join(lines).replace("\n", line_end).encode()
    damaged = content[:cut] + b"}" + content[cut:]
    refusal = outcome(damaged, Reading)
    with pytest.MonkeyPatch.context() as patch:
        shrink(patch, block, 2)
        entries = read_table(content, Reading, file_name="a.json").entries
        assert [entry.plain for entry in entries] == [each | {"day": None} for each in objects]
        assert outcome(damaged, Reading) == refusal


def test_the_last_row_decides_how_the_first_is_read(monkeypatch: pytest.MonkeyPatch) -> None:
    shrink(monkeypatch, 16, 2)
    content = b"place;value;day\n" + b"a;1.234;03/04/2026\n" * 9 + b"b;0,5;13/04/2026\n"
    assert read_table(content, Reading).entries[0].plain == {"place": "a", "value": 1234, "day": "2026-04-03"}


@pytest.mark.parametrize(
    ("last", "text"),
    [
        (b"0;b;1", "row 11, column 'no': row 2 has the id '0' too"),
        (b"x;Total;9", "row 11, column 'value': the cell is the sum"),
        (b"x;\xc3\xa9;1 \xe2\x82", "line 11: this line is not valid UTF-8"),
        (b"x;Wa\xb3\xeasa;1", "line 11: this line is not valid UTF-8"),
    ],
)
def test_a_problem_is_found_across_batches(last: bytes, text: str, monkeypatch: pytest.MonkeyPatch) -> None:
    shrink(monkeypatch, 3, 2)
    content = b"no;place;value\n" + b"".join(b"%d;a;1\n" % number for number in range(9)) + last
    assert text in outcome(content, Reading, "no")[0]


@pytest.mark.parametrize(
    ("content", "text"),
    [
        (b'place\n"' + b"x\n" * 500, "row 2: the row exceeds 100 characters: shorten it, or check that each cell"),
        (b"place\n" + b"x" * 1000, "line 2: the line exceeds 100 characters"),
        (b'{"place": "' + b"x" * 1000 + b'"}', "a row has at most 100 characters"),
    ],
    ids=["an open quote", "a line", "an object"],
)
def test_an_endless_row_is_refused(content: bytes, text: str, monkeypatch: pytest.MonkeyPatch) -> None:
    shrink(monkeypatch, 16, 2)
    for module in ("csv_rows", "json_rows"):
        monkeypatch.setattr(f"gossamer.crdt.table_files.{module}.ROW_CHARS_MAX", 100)
    assert text in outcome(content, Reading)[0]


@pytest.mark.parametrize(
    ("start", "filling", "place"),
    [
        (b"", b"x", "line 1"),
        (b"place\nOslo\n", b"x,", "line 3"),
        (b'place\nOslo\n"', b"x" * 79 + b"\n", "row 3"),
        (b'place\nOslo\n"', b"x" * 5_000_000 + b"\n", "row 3"),
        (b'{"place": "Oslo"}\n{"place": "', b'\\"}', "line 2"),
        (b'[\n{"place": [', b'{"a": "]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]"},', "line 2"),
    ],
    ids=["a header", "cells", "a cell with line ends", "a cell with long lines", "a string", "objects"],
)
def test_an_oversized_row_is_refused_before_it_is_built(start: bytes, filling: bytes, place: str) -> None:
    content = start + filling * (20_000_000 // len(filling))
    tracemalloc.start()
    try:
        with pytest.raises(BadFile, match=rf"^{place}: .* 8,000,000 characters"):
            read_table(content, Reading)
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak < 50_000_000


@pytest.mark.parametrize(
    ("cell", "count", "end"),
    [
        (b'"ab\n",', 3_000_000, b""),
        (b"ab," * 999 + b'"\n",', 6000, b""),
        (b"ab,", 2_000_000, b"\n"),
        (b"ab,", 2_000_000, b""),
    ],
    ids=["with line ends", "in long lines", "in one line", "in the last line"],
)
def test_a_row_of_millions_of_cells_is_refused_before_it_is_built(cell: bytes, count: int, end: bytes) -> None:
    content = b"place,value\n" + (b"x" * 1000 + b",1\n") * 1100 + cell * count + end
    tracemalloc.start()
    try:
        with pytest.raises(BadFile, match=r"^row 1102: the row exceeds 100,000 cells"):
            read_table(content, Reading)
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak < 50_000_000


@given(
    st.lists(st.text('a,"\r\n', max_size=40).map("a{}a".format), min_size=1, max_size=4),
    st.integers(1, 30),
    st.sampled_from(["", "sep=,\n"]),
)
def test_separators_in_quotes_are_not_counted_as_cells(places: list[str], block_bytes: int, first: str) -> None:
    file = io.StringIO(newline="")
    csv.writer(file).writerows([("place", "value"), *((place, 1) for place in places)])
    content = (first + file.getvalue()).encode()
    expected = read_table(content, Reading)
    with pytest.MonkeyPatch.context() as patch:
        shrink(patch, block_bytes, 2)
        patch.setattr("gossamer.crdt.table_files.csv_rows.ROW_CELLS_MAX", 2)
        assert read_table(content, Reading) == expected


def test_long_json_values_are_read_across_blocks(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("gossamer.crdt.table_files.json_rows.LONG_CHARS", 0)
    places = ['\\"}]', "\\", '{["', "é"]
    content = json.dumps([{"place": place} for place in places]).encode()
    for size in range(1, 12):
        shrink(monkeypatch, size, 2)
        assert [entry.plain["place"] for entry in read_table(content, Reading).entries] == places


@pytest.mark.parametrize(
    ("start", "row", "end"),
    [
        (b"no,place,value\n", b"%d,Oslo,1\n", b""),
        (b"", b'{"no": %d, "place": "Oslo"}\n', b""),
        (b"[", b'{"no": %d, "place": "Oslo"},', b'{"no": "last", "place": "Rome"}]'),
    ],
    ids=["CSV", "JSON Lines", "JSON"],
)
def test_memory_does_not_grow_with_the_file(
    start: bytes, row: bytes, end: bytes, monkeypatch: pytest.MonkeyPatch
) -> None:
    shrink(monkeypatch, 512, 32)
    monkeypatch.setattr("gossamer.crdt.table_files.decoding.HEAD_CHARS", 512)

    def peak_bytes(count: int) -> int:
        file = io.BytesIO(start + b"".join(row % number for number in range(count)) + end)
        tracemalloc.start()
        try:
            with open_table(file, Reading, "no") as table:
                assert sum(map(len, table.batches())) >= count
            return tracemalloc.get_traced_memory()[1]
        finally:
            tracemalloc.stop()

    peak_bytes(1)  # fills the caches
    assert peak_bytes(1500) - peak_bytes(300) < 1200 * 20  # a set of the ids alone takes 80 bytes for each


def test_progress_ends_at_the_size_of_the_file(monkeypatch: pytest.MonkeyPatch) -> None:
    shrink(monkeypatch, 10, 2)
    reports = []
    read_table(b"place\n" + b"a\n" * 12, Reading, progress=lambda *report: reports.append(report))
    assert reports == [("reading", 10, 30), ("reading", 20, 30), ("reading", 30, 30)]
