"""Long lists are read in portions, which say the same as the whole."""

import gc
from contextlib import contextmanager
from pkgutil import resolve_name

import msgspec
import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from crdt import CrdtError, Document, InvalidBytes, Map
from crdt.core import array_parts as module
from crdt.core.array_parts import portions
from tests import inside
from tests.laws import state
from tests.strategies import histories

VALUES = st.recursive(
    st.integers(-(1 << 63), (1 << 64) - 1) | st.text() | st.binary(),
    lambda each: st.lists(each, max_size=3) | st.dictionaries(st.text(), each, max_size=3),
    max_leaves=8,
)
ITEMS = st.lists(VALUES, max_size=30)


@given(items=ITEMS)
def test_portions_say_the_same_as_the_whole(items):
    with pytest.MonkeyPatch.context() as patched:
        patched.setattr(module, "PORTION", 7)
        found = [each for part in portions(msgspec.msgpack.encode(items)) for each in msgspec.msgpack.decode(part)]
    assert found == items


@pytest.mark.parametrize("raw", [b"", b"\x93\x01\x02", b"\x01", b"\x91\xc1", b"\x91\x01\x02"])
def test_what_is_no_whole_list_is_refused(raw):
    with pytest.raises(InvalidBytes):
        list(portions(raw))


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
        patched.setattr("crdt.types.map.LARGE_BYTES", 24)
        patched.setattr("crdt.types.map.COLUMNS_MIN", 0)
        patched.setattr("crdt.types.set_elements.PORTION", 2)
        yield


def loaded(raw):
    try:
        return state(Document.load(raw, "reader"))
    except CrdtError:
        return "refused"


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


@pytest.mark.parametrize(
    ("write", "decoder"),
    [
        (lambda doc, text: doc.map("a").set("b").add(text), "crdt.types.set_elements._columns_decode"),
        (lambda doc, text: doc.set("a", remove_wins=True).add(text), "crdt.types.set_elements._columns_decode"),
        (lambda doc, text: doc.map("a").list("b").append(text), "crdt.sequence.columns._list_decode"),
        (lambda doc, text: doc.map("a").register(text[-9:]).set(text), "crdt.types.map._registers_decode"),
    ],
)
def test_no_call_decodes_much_of_a_large_object(write, decoder, monkeypatch):
    doc = Document("a")
    for number in range(module.WHOLE_BYTES_MAX // 10_000 + 1):
        write(doc, f"{number:010000}")
    raw, sizes, decode = doc.snapshot(), [], resolve_name(decoder)
    monkeypatch.setattr(decoder, lambda part: sizes.append(len(part)) or decode(part))
    assert Document.load(raw, "b").digest() == doc.digest()
    assert 0 < max(sizes) < 2 * module.PORTION_BYTES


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
    dicts = 2000 * gc.is_tracked({})  # from Python 3.14 on it looks at each
    assert tracked() - before < 200 + dicts


def test_a_document_is_let_go_of_element_by_element():
    doc = Document("a")
    doc.map("a").set("b").add(1)
    doc.list("rows").append(Map).update({"number": 1})
    top = inside.root(doc).children
    tables = [top, top["a"].children, top["a"].children["b"].added, top["rows"].objects.children]
    assert all(tables)
    doc.release()
    assert not any(tables)
