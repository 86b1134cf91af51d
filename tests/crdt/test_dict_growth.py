"""When a dict grows is CPython's own matter: this says so if another version does it at other sizes."""

import gc
import sys

import pytest

from crdt import Document
from crdt.core import dict_growth
from crdt.core.dict_growth import KEYS_MIN, LAST_KEYS, PIECE_BYTES, STEP_KEYS, before_growth


@pytest.fixture(autouse=True)
def pieces(monkeypatch):
    monkeypatch.setattr(dict_growth, "_pieces", held := [])
    monkeypatch.setattr(dict_growth, "_ready", [])
    return held


def test_memory_is_taken_in_steps_and_freed_right_before_a_large_dict_grows(pieces) -> None:
    table, held, growths = {}, [], 0
    for size in range(3 * KEYS_MIN):
        if size % STEP_KEYS == STEP_KEYS - 1:
            before_growth(table)
            held.append(len(pieces) * PIECE_BYTES)
        before = sys.getsizeof(table)
        table[str(size)] = None
        if size >= KEYS_MIN and sys.getsizeof(table) > before:
            growths += 1
            assert held[-LAST_KEYS // STEP_KEYS - 2] == held[-1] == 0 < held[-7] < held[-2] / 2
            assert held[-2] >= 0.9 * sys.getsizeof(table)
    assert growths == 2 and len(table) == 3 * KEYS_MIN
    assert sys.getsizeof(table) > sys.getsizeof(dict.fromkeys([*table])), "it keeps the hashes of its keys"


@pytest.mark.parametrize(
    "write", [lambda doc, at: doc.map("a").map("b").register(str(at)).set(0), lambda doc, at: doc.set("a").add(at)]
)
def test_maps_at_any_depth_and_sets_do_so_as_they_are_written_and_loaded(write, pieces, monkeypatch) -> None:
    monkeypatch.setattr(dict_growth, "KEYS_MIN", 1 << 12)
    monkeypatch.setattr("crdt.types.map.LARGE_BYTES", 1 << 12)
    doc = Document("a", keep_history=False)
    for at in range(9000):
        write(doc, at)
    assert pieces
    pieces.clear()
    Document.load(doc.snapshot(), "b")
    assert pieces


def test_a_dict_whose_keys_come_and_go_right_before_it_would_grow_pays_once(monkeypatch) -> None:
    table, mapped, real = dict.fromkeys(range(KEYS_MIN * 4 // 3)), [], dict_growth.mmap
    monkeypatch.setattr(dict_growth, "mmap", lambda *arguments: mapped.append(1) or real(*arguments))
    before_growth(table)
    once = len(mapped)
    before_growth(table)
    assert len(mapped) == once > 0


def test_a_dict_that_becomes_large_is_made_an_old_object_once_however_keys_come_and_go(monkeypatch) -> None:
    table, collected = dict.fromkeys(map(str, range(KEYS_MIN // 2 - 1))), []
    monkeypatch.setattr(gc, "collect", lambda generation: collected.append((generation, gc.is_tracked(table))))
    before_growth(table)
    before_growth(table)
    assert collected == [(1, True)] and len(table) == KEYS_MIN // 2 - 1
