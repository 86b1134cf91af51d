"""Hostile and damaged bytes end in one typed error, and nothing of them stays."""

from __future__ import annotations

import contextlib
import itertools
import tracemalloc
from typing import Any

import msgpack
import pytest
from hypothesis import HealthCheck, example, given, settings
from hypothesis import strategies as st

from gossamer.crdt import Change, CrdtError, Document, InvalidBytes, UnknownOperation
from gossamer.crdt.core import value as module
from gossamer.crdt.core.hlc import HLC_MAX
from gossamer.crdt.core.value import check_every_packed, check_packed, pack, unpack
from tests.crdt.line_counts import lines_run
from tests.laws import require_sound, state
from tests.strategies import History, histories, values

some = settings(max_examples=60, deadline=None, suppress_health_check=[HealthCheck.too_slow])


@some
@given(values)
def test_values_round_trip_in_canonical_form(value: Any) -> None:
    raw = pack(value)
    check_packed(raw)
    assert pack(unpack(raw)) == raw
    assert repr(sorted_dicts(unpack(raw))) == repr(sorted_dicts(value))


def sorted_dicts(value: Any) -> Any:
    if isinstance(value, dict):
        return {key: sorted_dicts(value[key]) for key in sorted(value)}
    return [sorted_dicts(each) for each in value] if isinstance(value, list) else value


@pytest.mark.parametrize(
    "raw",
    [
        b"", b"\xcc\x01", b"\xca\x00\x00\x00\x00", b"\xd9\x01a", b"\xa1\xff", b"\xa2a", b"\xa1ab", b"\xc1", b"\x01\x01",
        b"\x82\xa1b\x01\xa1a\x01", b"\x82\xa1a\x01\xa1a\x01", b"\x81\x01\x01",
        b"\xd4\x01\x00", b"\xcb\x7f\xf8" + bytes(6),
        b"\x91" * 40 + b"\xc0", b"\xd6\xff\x00\x00\x00\x00", b"\xdd\xff\xff\xff\xff", b"\xc4\x02a",
    ],
)  # fmt: skip
def test_values_not_in_canonical_form_are_refused(raw: bytes) -> None:
    with pytest.raises(InvalidBytes):
        check_packed(raw)


def test_short_ways_of_the_check_agree_with_decoding_and_encoding() -> None:
    for first, size, filler in itertools.product(range(256), (0, 1, 2, 3, 30, 31, 32, 33, 255), (b"a", b"\0", b"\xff")):
        for second in (b"", bytes((size,)), bytes((size ^ 1,))):
            raw = bytes((first,)) + second + filler * size
            try:
                is_canonical = pack(unpack(raw)) == raw
            except CrdtError, ValueError:
                is_canonical = False
            with contextlib.nullcontext() if is_canonical else pytest.raises(InvalidBytes):
                check_packed(raw)


@some
@given(histories(steps=16), st.data())
def test_damaged_changes_and_snapshots_change_nothing(history: History, data: st.DataObject) -> None:
    doc = history.docs[0]
    sources = [each.encode() for each in history.changes[-6:]] + [history.docs[1].snapshot()]
    raw = bytearray(data.draw(st.sampled_from(sources)))
    for _ in range(data.draw(st.integers(1, 4))):
        at = data.draw(st.integers(0, len(raw) - 1))
        match data.draw(st.integers(0, 2)):
            case 0:
                raw[at] = data.draw(st.integers(0, 255))
            case 1:
                del raw[at:]
                raw += b"\x00" * (not raw)
            case 2:
                raw[at:at] = data.draw(st.binary(max_size=6))
    for read in (lambda raw: doc.apply([Change.decode(raw)]), doc.join):
        before, actors = state(doc), len(doc.actors)
        try:
            read(bytes(raw))
        except CrdtError:
            assert state(doc) == before
            assert len(doc.actors) == actors
        else:
            Document.load(doc.snapshot(), actor="observer")  # what was let in is a whole state
            require_sound(doc)


@some
@given(st.binary(max_size=200), st.integers(1, 20))
def test_random_bytes_are_refused(raw: bytes, items: int) -> None:
    doc = Document("a")
    for read in (Change.decode, doc.join, lambda raw: Change.from_items("x", 1, 1, raw, items)):
        with pytest.raises(CrdtError):
            read(raw)
    assert dict(doc.clock) == {}


def item(*ops: Any, deps: Any = 0, names: list[str] | None = None) -> bytes:
    fields = [deps, 1, list(ops)] + ([names] if names is not None else [])
    return bytes(msgpack.packb([fields], use_bin_type=True))


@pytest.mark.parametrize(
    "body",
    [
        item(), item([1, "k", 1 << 63]), item([1, "k", -(1 << 63)]), item([1, "k" * 513, 1]), item([1, "é" * 300, 1]),
        item([1, ["k"], 1]), item([1, ["k"] * 33, 1]), item([1, [], 1]), item([1, ["k", "x" * 513], 1]),
        item([1, "k", 1], deps=[0, 1]), item([1, "k", 1], deps=[0, 1], names=["x"]), item([1, "k", 1], deps=7),
        item([1, "k", 1], deps=[0], names=["y"]), item([1, "k", 1], deps=[0, 0], names=["y"]),
        item([1, "k", 1], names=["y", "y"]), item([1, "k", 1], names=[""]), item([1, "k", 1], names=["y" * 300]),
        item([4, "k", b"\xcc\x01", []]), item([4, "k", b"\x01", [0, 1]]), item([4, "k", b"\x01", [0, 1]], names=["x"]),
        item([6, "k", b"\x01", 1, []]), item([3, "k", 1, 0]), item([3, "k", 1, 0], names=["x"]),
        item([3, "k", -1, 0], names=["y"]), item([10, "k", [], [[["a"] * 40, "counter", []]]]),
        item([10, "k", [], [[[], "counter", [[0, 1]]]]], names=["y"]),
        item([10, "k", [], [[[], "set", [[0, 1, 1]]]]], names=["y"]),
        item([10, "k", [], [[[], "counter", [[0, 1, b"x"]]]]], names=["y"]),
        item([10, "k", [], [[[], "counter", [["a", 1, 1]]]]], names=["y"]),
        item([11, "k", 0, ""]), item([11, "k", [1], "x"]), item([11, "k", [0, 0], "x"]), item([11, "k", [1, -1], "x"]),
        item([11, "k", [1, 2, 3, 4], "x"]), item([11, "k", [0, 1, 0], "x"]), item([11, "k", [0, 1, 1 << 40], "x"]),
        item([11, "k", [0, 1, 0], "x"], names=["x"]), item([11, "k", 1 << 50, "x"]), item([11, "k", 0, b"x"]),
        item([11, "k", 0, "x" * 300_000]), item([12, "k", 0]), item([12, "k", -1]), item([12, "k", [0, 1, 0, 0]]),
        item([12, "k", [0, 1, 0, 1, 0]]), item([12, "k", [0, 2, 0, -1, 0]]), item([12, "k", [1, 1, 0, 0, 0]]),
        item([12, "k", [0, 2, 0, 0, 0, 0, 3, 0, 0, 0]]), item([12, "k", [0, 2, 3, 0, 1]]),
        item([12, "k", [0, 3, 0, 1, 0, 0, 2, 0, 0, 0]]), item([12, "k", [1, 0, 0, 1, 0]], names=["y"]),
        item([13, "k", 0, []]), item([13, "k", 0, [b"\xcc\x01"]]), item([14, "k", 0]), item([15, "k", 0, [0, 0, 0], 1]),
        item([15, "k", 0, [0, 1], 1]), item([15, "k", 0, [0, 1, 0], 0]), item([15, "k", 0, [1, 1, 0], 1]),
        item([15, "k", 0, [-1, 1, 0], 1]), item([15, "k", 0, [0, 1, 0], 1 << 63]),
        item([17, "k", 0, []]), item([17, "k", [1], ["map"]]), item([17, "k", 0, [b"map"]]),
        item([17, "k" * 513, 0, ["map"]]),
        item([18, "k", 0, [], []]), item([18, "k", 1, [0], []]), item([18, "k", 1, [0, 1], []]),
        item([18, "k", 1, [], [[[[1, 1, 0]], "counter", []]]]), item([18, "k", 1, [], [[[[0, 0, 0]], "counter", []]]]),
        item([1, [[0, 1, 0]], 1]), item([1, ["k", [0, 1]], 1]), item([1, ["k", [0, 1, 0, 0]], 1]),
        item([1, ["k", 1], 1]),
        item([1, [[0, 1, 0], "k"], 1]), item([1, ["k", [-1, 1, 0]], 1]), item([1, ["k", [1, 1, 0]], 1]),
        item([1, ["k", [0, 0, 0]], 1]), item([1, ["k", [0, 1, -1]], 1]), item([1, ["k", [0, 1, 1 << 20]], 1]),
        item([1, ["k", [0, 1 << 42, 0]], 1]), item([1, ["k", *[[0, 1, 0]] * 32], 1]),
        item([1, ["k", [1, 1, 0]], 1], names=["x"]),
        item([10, ["k", [0, 1, 0]], [], []]), item([1, ["k", [0, 1, 0], "x" * 513], 1]),
        item([16, "s", 2, b"\x01"]), item([16, "s", 1, b"\x01"]), item([16, "s", 2, b"\x01\x02\x03"]),
        item([16, "s", 2, b"\x01\xcc\x02"]), item([16, "s", 1 << 30, b"\x01\x02"]), item([16, "s", 2, b"\x01\xc1"]),
    ],
)  # fmt: skip
def test_changes_no_correct_replica_writes_are_refused(body: bytes) -> None:
    with pytest.raises(InvalidBytes):
        Change.from_items("x", 1, 1, body, 1)


@given(st.lists(st.tuples(st.sampled_from([0, 1, HLC_MAX]), st.booleans(), st.integers(1, 2)), max_size=4))
@example([(HLC_MAX, False, 1), (HLC_MAX, False, 1), (1, True, 1)])
def test_the_timestamps_of_an_accepted_frame_fit_a_change_and_a_snapshot(later: list[tuple[int, bool, int]]) -> None:
    """Which frames are accepted is fixed, since stored logs may have any of them."""
    items = [[0, 0, [[4, "first", b"\x01", []]]]]
    stamp = 2
    is_valid = True
    for at, (step, is_absolute, count) in enumerate(later):
        items.append([0, step, [[4, f"k{at}", b"\x01", []]] * count, [], is_absolute])
        stamp = step if is_absolute else stamp + step
        if stamp > HLC_MAX and (count > 1 or at == len(later) - 1):
            is_valid = False
    body = msgpack.packb(items)
    if not is_valid:
        with pytest.raises(InvalidBytes):
            Change.from_items("x", 1, 2, body, len(items))
        return
    changes = Change.from_items("x", 1, 2, body, len(items))
    doc = Document("a")
    doc.apply(changes)
    assert [Change.decode(change.encode()) for change in changes] == changes
    assert Document.load(doc.snapshot(), "b").digest() == doc.digest()


def test_a_newer_operation_stalls_loudly() -> None:
    with pytest.raises(UnknownOperation) as newer:
        Change.from_items("x", 7, 1, item([1, "k", 1], [99, "k", {"what": "ever"}]), 1)
    assert (newer.value.actor, newer.value.seq, newer.value.kind) == ("x", 7, 99)
    for newer in ([10, "k", [], [[[], "tree", []]]], [17, "k", 0, ["tree"]], [18, "k", 1, [], [[[], "tree", []]]]):
        with pytest.raises(UnknownOperation):
            Change.from_items("x", 7, 1, item(newer), 1)
    listed = [[[0, [1, 1]]], [1], [1], [1], [b"\xc1tree"], [], []]
    for tree in (["k", "tree", []], ["k", "list", listed]):
        with pytest.raises(UnknownOperation):
            Document("a").join(msgpack.packb([2, ["x"], [1], [], False, 1, [tree]]))


def listed(content: list[bytes], objects: list[Any], *, moves: list[Any] | None = None, sizes: Any = None) -> bytes:
    """A snapshot with a list that actor x put in with one operation, as those who forge it would have it."""
    size = len(content)
    columns = [[[0, [1, size or 1]]], [1], sizes or [size], [1], content, moves or [], objects]
    return bytes(msgpack.packb([2, ["x"], [9], [], False, 1, [["k", "list", columns]]]))


WRITTEN = [[0, 2, 1, b"\x01"]]  # a register: rank, sequence, stamp, value


@pytest.mark.parametrize(
    "raw",
    [
        listed([b"\xc1"], []), listed([b"\xc1"], [[1, "set", [[], []]]]), listed([b"\xc1\xff"], []),
        listed([b"\xc1map"], [[2, "register", WRITTEN]]), listed([b"\xc1map"], [[0, "register", WRITTEN]]),
        listed([b"\xc1map"], [[1, "map", []]]), listed([b"\xc1map"], [[1, "register", WRITTEN]] * 2),
        listed([b"\xc1", b"\xc1"], [[1, "register", WRITTEN]]), listed([], [[1, "register", WRITTEN]], sizes=[-1]),
        listed([b""], []),
    ],
)  # fmt: skip
def test_snapshots_of_lists_no_correct_replica_writes_are_refused(raw: bytes) -> None:
    doc = Document("a")
    with pytest.raises(InvalidBytes):
        doc.join(raw)
    assert doc.value == {} and not doc.clock
    honest = Document.load(listed([b"\xc1map", b"\xc1"], [[2, "register", WRITTEN]]), actor="a")
    assert honest.value == {"k": [{}, 1]}
    honest.list("k").register(1).set(2)
    assert honest.value == {"k": [{}, 2]}


def test_fields_of_a_newer_version_are_carried_along() -> None:
    body = msgpack.packb([[0, 1, [[1, "k", 5, "newer"]], [], "newer"]])
    (change,) = Change.from_items("x", 1, 1, body, 1)
    assert change.item() == body[1:]
    assert Change.decode(change.encode()).item() == body[1:]
    doc = Document("a")
    doc.apply([change])
    assert doc.value == {"k": 5}


@pytest.mark.parametrize(
    "body",
    [
        b"\xdc\x10\x00" + b"\x90" * (1 << 20 - 1), b"\xdd\x00\x0f\xff\x00" + b"\xc0" * ((1 << 20) - 16),
        b"\x91" * (1 << 20),
        b"\x91\x93\x00\x01\xdd\x00\x0f\xff\x00" + b"\x90" * ((1 << 20) - 20),
        b"\x91\x93\x00\x01\x91\x93\x01\xdd\x00\x0f\xff\x00" + b"\xa0" * ((1 << 20) - 24),
        b"\x91\x93\xdd\x00\x0f\xff\x00" + b"\x00" * ((1 << 20) - 20),
        b"\x91\x93\x00\x01\x98" + (b"\x94\x10\xa1s\xce\x00\x01\xff\xf0\xc6\x00\x01\xff\xf0" + b"\x01" * 0x1FFF0) * 7
        + b"\x94\x10\xa1s\xce\x00\x01\xff\xf0\xc6\x00\x01\xf0\x00" + b"\x01" * 0x1F000,
        b"\x91\x94\x00\x01\x90\xdd\x00\x0f\xff\x00" + b"\xa0" * ((1 << 20) - 20),
    ],
)  # fmt: skip
def test_bombs_cost_bounded_time_and_memory(body: bytes) -> None:
    tracemalloc.start()
    with lines_run() as lines:
        for items in (1, 4096):
            with pytest.raises(CrdtError):
                Change.from_items("x", 1, 1, body[: 1 << 20], items)
    peak = tracemalloc.get_traced_memory()[1]
    tracemalloc.stop()
    assert peak < 50 << 20
    assert lines[0] < 10 << 20  # ten for a byte


def test_names_that_share_more_and_more_cost_bounded_memory() -> None:
    """Each is one letter longer than the one before: a snapshot of a megabyte took ten gigabytes to be refused."""
    names = ["x", *(each for length in range(1, 5000) for each in (length, "x"))]
    tracemalloc.start()
    with pytest.raises(InvalidBytes):
        Document("a").join(msgpack.packb([2, names, [1] * 5000, [], False, 1, []]))
    peak = tracemalloc.get_traced_memory()[1]
    tracemalloc.stop()
    assert peak < 2 << 20


def test_an_operation_that_names_dots_nobody_made_waits() -> None:
    """A forged removal of the future would else make the outcome depend on the order of arrival."""
    (forged,) = Change.from_items("x", 1, 1, item([6, "s", b"\x01", False, [0, 3]], names=["y"]), 1)
    one, other = Document("a"), Document("b")
    y = Document("y")
    y.counter("n").increment()
    y.counter("n").increment()
    y.set("s").add(1)
    changes = y.changes_since({})
    one.apply([forged, *changes])
    other.apply([*changes, forged])
    assert state(one) == state(other)
    assert one.value == {"n": 2}


def test_a_removal_that_lies_about_totals_is_the_same_lie_everywhere() -> None:
    (forged,) = Change.from_items("x", 1, 1, item([10, "n", [0, 2], [[[], "counter", [[0, 2, 1000]]]]], names=["y"]), 1)
    y = Document("y")
    y.counter("n").increment(5)
    y.set("s").add(1)
    y.counter("n").increment(7)
    changes = y.changes_since({})
    one, other = Document("a"), Document("b")
    one.apply([*changes[:2], forged, changes[2]])
    other.apply([*changes, forged])
    assert state(one) == state(other) == state(Document.load(one.snapshot(), actor="c"))


def test_a_transfer_to_bytes_is_refused() -> None:
    """Where a sum may be bytes, its receiver may not (fuzz: bent snapshots, seed 67)."""
    ann, bob = Document("ann"), Document("bob")
    bob.register("z").set(1)
    ann.apply(bob.changes_since({}))
    ann.bounded_counter("n").increment(3)
    ann.bounded_counter("n").transfer(1, to="bob")
    parts = msgpack.unpackb(ann.snapshot())
    row = parts[-1][0][2][0][2]
    assert row[2] == [1, 1]
    row[2][0] = b"12345678"
    with pytest.raises(InvalidBytes):
        Document.load(msgpack.packb(parts), actor="cyd")


def test_a_change_is_read_from_a_buffer_that_is_used_again() -> None:
    """Found by hand: what was read from a ``bytearray`` or a ``memoryview`` could be applied, but not sent on."""
    doc = Document("a")
    doc.counter("n").increment(3)
    (change,) = doc.changes_since({})
    raw = change.encode()
    buffer = bytearray(raw)
    for each in (buffer, memoryview(buffer)):
        buffer[:] = raw
        read = Change.decode(each)  # type: ignore[arg-type]
        buffer[:] = bytes(len(raw))
        assert read == change and read.encode() == raw


@given(
    st.lists(
        values.map(pack) | st.binary(max_size=4) | st.sampled_from([pack(1.5), b"\xcb\x7f\xf8" + bytes(6)]), max_size=6
    )
)
def test_values_are_checked_together_as_one_by_one(raws: list[bytes]) -> None:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(module, "PART", 3)
        try:
            for raw in raws:
                check_packed(raw)
        except InvalidBytes:
            with pytest.raises(InvalidBytes):
                check_every_packed(raws)
        else:
            check_every_packed(raws)


DEEP = b"\x91" * 200_000 + b"\x01"


def test_deep_nesting_in_packed_additions_is_invalid() -> None:
    with pytest.raises(InvalidBytes, match="packed elements"):
        Change.from_items("x", 1, 1, item([16, "s", 2, b"\x01" + DEEP]), 1)
