"""Long lists are read in portions, which say the same as the whole."""

import gc
import sys
import tracemalloc
from contextlib import contextmanager
from typing import Any

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st
from msgspec.msgpack import encode

from gossamer.crdt import CrdtError, Document, InvalidBytes, Map
from gossamer.crdt.core import array_parts as module
from gossamer.crdt.core.array_parts import decoder, runs, text_parts
from tests import inside
from tests.crdt.old_rounds import discard_all
from tests.laws import state
from tests.strategies import histories

VALUES = st.recursive(
    st.integers(-(1 << 63), (1 << 64) - 1) | st.text() | st.binary(),
    lambda each: st.lists(each, max_size=3) | st.dictionaries(st.text(), each, max_size=3),
    max_leaves=8,
)
LONG = st.text(min_size=1, max_size=5).map(lambda letters: letters * 70_000)  # more than a string of 16 bits holds
NESTED = st.recursive(LONG | st.integers(0, 300), lambda each: st.lists(each, max_size=3), max_leaves=6)


@given(items=st.lists(VALUES, max_size=30))
def test_portions_say_the_same_as_the_whole(items):
    with all_is_large():
        assert decoder(list[Any])(encode(items)) == items


@given(items=st.lists(NESTED, max_size=4))
def test_long_strings_are_passed_over_wherever_they_are(items):
    raw = encode(items)
    with pytest.MonkeyPatch.context() as patched:
        patched.setattr(module, "BUFFER_BYTES_MAX", module.PORTION_BYTES)
        assert [bytes(each) for _, each in runs(raw, 1)] == [encode(each) for each in items]
        with pytest.raises(InvalidBytes):
            list(runs(raw[:-1], 1))


@given(text=LONG | st.text())
def test_a_text_is_the_same_in_parts_wherever_they_cut_a_letter(text):
    parts = list(text_parts(encode(text)))
    assert "".join(parts) == text
    assert max(map(len, parts)) <= module.PORTION_BYTES


def test_a_long_text_that_ends_inside_of_a_letter_is_refused():
    doc = Document("a")
    doc.text("t").append("x" * 100_000)
    assert loaded(doc.snapshot()[:-1] + b"\xc3") == "refused"


@pytest.mark.parametrize("raw", [b"", b"\x93\x01\x02", b"\x01", b"\x91\xc1", b"\x91\x01\x02"])
def test_what_is_no_whole_list_is_refused(raw):
    with pytest.raises(InvalidBytes):
        list(runs(raw, 7))


def test_a_document_of_many_keys_is_the_same_after_loading():
    one = Document("a")
    for key in range(3000):
        one.register(f"key {key}").set("x" * 400)
    other = Document.load(one.snapshot(), "b")
    assert other.digest() == one.digest()


@contextmanager
def all_is_large():
    with pytest.MonkeyPatch.context() as patched:
        patched.setattr(module, "WHOLE_BYTES_MAX", 0)
        patched.setattr(module, "PORTION_BYTES", 16)
        patched.setattr("gossamer.crdt.types.map.LARGE_BYTES", 24)
        patched.setattr("gossamer.crdt.types.map.COLUMNS_MIN", 0)
        patched.setattr("gossamer.crdt.types.set_elements.PORTION", 2)
        patched.setattr("gossamer.crdt.sequence.columns.RUNS_TOGETHER", 2)
        patched.setattr("gossamer.crdt.sequence.columns.SPAN_LONG", 2)
        patched.setattr("gossamer.crdt.sequence.columns.SORTED_TOGETHER", 2)
        patched.setattr("gossamer.crdt.sequence.leaf_index.BLOCK_MAX", 2)
        yield


def loaded(raw):
    try:
        doc = Document.load(raw, "reader")
    except CrdtError:
        return "refused"
    return state(doc)


@settings(max_examples=60, deadline=None, suppress_health_check=[HealthCheck.too_slow])
@given(histories(), st.randoms(use_true_random=False))
def test_a_snapshot_that_is_read_in_parts_says_the_same_or_is_refused_alike(history, rng):
    history.settle()
    history.docs[0].counter("else none is read").increment()
    raw = history.docs[0].snapshot()
    places = [rng.randrange(len(raw)) for _ in range(8)]
    damaged = [raw[:at] + bytes([rng.randrange(256)]) + raw[at + 1 :] for at in places]
    every = [raw, raw + b"\0", raw[: places[0]], *damaged]
    whole = [loaded(each) for each in every]
    assert whole[:3] == [state(history.docs[0]), "refused", "refused"]
    with all_is_large():
        assert [loaded(each) for each in every] == whole


def in_a_list(doc):
    rows = doc.list("rows")
    return rows.map(0) if len(rows) else rows.append(Map)


@pytest.mark.parametrize(
    "write",
    [
        lambda doc, text: doc.map("a").set("b").add(text),
        lambda doc, text: doc.set("a", remove_wins=True).add(text),
        lambda doc, text: doc.map("a").list("b").append(text),
        lambda doc, text: doc.map("a").register(text[-9:]).set(text),
        lambda doc, text: doc.map("a").text("b").append(text + "…"),
        lambda doc, text: in_a_list(doc).text("b").append(text),
        lambda doc, text: in_a_list(doc).set("b").add(text),
    ],
    ids=["set", "remove-wins set", "list", "map", "text", "text in a list", "set in a list"],
)
def test_no_call_copies_or_decodes_much_of_a_large_object(write):
    doc = Document("a")
    for number in range(module.WHOLE_BYTES_MAX // 10_000 + 1):
        write(doc, f"{number:010000}")
    raw = doc.snapshot()
    with largest_growth() as grown:
        other = Document.load(raw, "b")
    assert other.digest() == doc.digest()
    assert 0 < max(grown) < 3 * module.BUFFER_BYTES_MAX < len(raw)


@contextmanager
def largest_growth():
    """Bytes by which memory grew between two lines of Python: no other thread can run in between."""
    grown, held = [], 0

    def trace(*_):
        nonlocal held
        now, peak = tracemalloc.get_traced_memory()
        if peak - held > 1024:
            grown.append(peak - held)
        held = now
        tracemalloc.reset_peak()
        return trace

    before = sys.gettrace()
    tracemalloc.start()
    sys.settrace(trace)
    try:
        yield grown
    finally:
        sys.settrace(before)
        tracemalloc.stop()


@pytest.mark.parametrize("forgets", [False, True])
def test_an_edit_of_a_long_text_copies_little_of_it(forgets):
    doc = Document("a")
    for _ in range(4):
        doc.text("t").append("x" * 500_000)
    doc = Document.load(doc.snapshot(), "a")
    if forgets:
        doc.text("t").delete(0)
        assert discard_all(doc) == 1
    text = doc.text("t")
    with largest_growth() as grown:
        text.insert(1_000_000, "yz")
        assert (text[1_000_001], text[999_999:1_000_003]) == ("z", "xyzx")
    assert max(grown) < 100_000


def test_maps_of_registers_are_no_work_for_the_garbage_collector():
    def tracked():
        gc.collect()
        gc.collect()  # it lets go of a tuple, then of the dict that holds it
        return len(gc.get_objects())

    doc = Document("a", keep_history=False)
    before = tracked()
    for number in range(1000):
        doc.map("all").map(str(number)).update({"number": number})
        doc.list("rows").append(Map).update({"number": number})
    dicts = 2000  # the collector tracks each, also if it holds only plain values
    assert tracked() - before < 200 + dicts


def test_the_garbage_collector_does_not_track_the_rows_of_a_counter():
    doc = Document("a")
    doc.counter("n").increment()
    (row,) = inside.root(doc).children["n"].table.values()
    assert not gc.is_tracked(row)
