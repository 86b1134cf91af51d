"""The fast lanes, for what most changes are, do the same as the general ones."""

from __future__ import annotations

import random
from itertools import groupby
from typing import Any
from unittest import mock

import msgspec
import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from gossamer.crdt import Change, CrdtError, Document
from gossamer.crdt.core.causal import Ranks, Thaw
from gossamer.crdt.engine import change as changes
from gossamer.crdt.engine.change import Item
from gossamer.crdt.sequence import columns
from gossamer.crdt.types.counter import Increment
from gossamer.crdt.types.text import TextStore
from tests import inside
from tests.laws import require_sound, state
from tests.strategies import History, random_steps, run, wire

some = settings(max_examples=40, deadline=None)
# By a seed, since drawn step by step most histories are one change long, and the first of an author is nobody's run.
long = st.builds(lambda seed: run(random_steps(random.Random(seed), 60, 3)), st.integers(0, 1 << 32))
short = st.builds(lambda seed: run(random_steps(random.Random(seed), 8, 2)), st.integers(0, 1 << 32))


@some
@given(long, st.data())
def test_what_is_ready_is_applied_alike_at_once_or_one_by_one(history: History, data: st.DataObject) -> None:
    fast, slow = Document("observer"), Document("observer")
    batches = [list(run) for _, run in groupby(history.changes, lambda each: each.actor)]
    for at in range(len(batches)):
        match data.draw(st.integers(0, 9)):
            case 0:
                batches[at] += batches[at][:1]  # a repeat
            case 1:
                batches[at].reverse()
            case 2:
                batches[at - 1], batches[at] = batches[at], batches[at - 1]  # perhaps before its causes
    for batch in batches:
        given_as = wire(batch) if data.draw(st.booleans()) else batch  # read from bytes, or as its author made it
        assert fast.apply(given_as) == inside.apply_each(slow)(wire(batch), events=True, admitted=False)
        one, other = ([doc.actors.names[index] for index in inside.news(doc)] for doc in (fast, slow))
        assert sorted(one) == sorted(other)  # who is numbered how is their own affair
        if data.draw(st.booleans()):
            for doc in (fast, slow):
                doc.counter("mine").increment()
    assert state(fast) == state(slow)
    assert fast.hlc.now == slow.hlc.now
    assert fast.changes_since({}) == slow.changes_since({})
    require_sound(fast)


@given(st.lists(st.integers(0, 40), min_size=1, max_size=6))
def test_stamps_too_far_ahead_are_followed_alike(seconds: list[int]) -> None:
    """The wall clock stands still, and what is up to 20 s ahead is followed."""
    docs = [Document(name, lambda: 0) for name in ("frames", "slow", "one by one")]
    for doc in docs:
        doc.hlc.ahead_ms_max = 20_000
        doc.apply([Change("x", 1, 0, Item(0, 0, (Increment("n", 1),)))])
    made = [Change("x", at, each * 1000 << 16, Item(0, 0, (Increment("n", 1),))) for at, each in enumerate(seconds, 2)]
    docs[0].apply(made)
    for each in made:
        inside.apply_each(docs[1])([each], events=False, admitted=False)
        docs[2].apply([each], events=False)
    assert (
        docs[0].hlc.now
        == docs[1].hlc.now
        == docs[2].hlc.now
        == max([0, *(each * 1000 << 16 for each in seconds if each <= 20)])
    )


@settings(max_examples=150, deadline=None)
@given(short, st.data())
def test_bytes_are_read_alike_or_refused_alike(history: History, data: st.DataObject) -> None:
    if not history.changes:
        return
    raw = bytearray(data.draw(st.sampled_from(history.changes)).encode())
    for _ in range(data.draw(st.integers(0, 2))):
        raw[data.draw(st.integers(min(8, len(raw) - 1), len(raw) - 1))] = data.draw(st.integers(0, 255))
    assert told(Change.decode, bytes(raw)) == told(slowly, bytes(raw))


def slowly(raw: bytes) -> Change:
    """``Change.decode`` without its fast lane."""
    try:
        _, actor, seq, hlc, item = inside.standalone_decode(changes)(raw)
    except (msgspec.MsgspecError, RecursionError, ValueError) as wrong:
        raise changes.InvalidBytes(f"malformed change: {wrong}") from None
    return inside.checked(changes)(Change(actor, seq, hlc, inside.decode_item(changes)(item, actor, seq), source=raw))


def told(read: Any, raw: bytes) -> Any:
    try:
        change = read(raw)
    except CrdtError as wrong:
        return type(wrong), str(wrong)
    return [getattr(change, each) for each in Change.__struct_fields__], change.item(), change.last, change.size


@some
@given(long)
def test_a_frame_is_read_as_its_items_are(history: History) -> None:
    """One by one, or all from one body."""
    for actor in sorted({each.actor for each in history.changes}):
        mine = [each for each in history.changes if each.actor == actor]
        mine = mine[: next((at for at in range(1, len(mine)) if mine[at].seq != mine[at - 1].last + 1), len(mine))]
        body = msgspec.msgpack.encode([msgspec.Raw(each.item()) for each in mine])
        read = Change.from_items(actor, mine[0].seq, mine[0].hlc, body, len(mine))
        assert read == mine == [Change.decode(each.encode()) for each in mine]
        assert [(each.needs, each.deps) for each in read] == [
            (each.needs, each.deps) for each in (Change.decode(each.encode()) for each in mine)
        ]


@pytest.mark.parametrize(
    "op",
    [
        [1, "k" * 513, 1], [1, ["k"], 1], [1, "k", 1 << 63], [4, "k", b"\xcc\x01", []], [4, "k", b"\x01", [0, 1]],
        [6, "k", b"", True, []], [6, ["k", "é" * 300], b"\x01", True, []], [11, "k", [0, 1], "x"], [11, "k", 0, ""],
        [13, "k", 0, [b"\xcc\x01"]], [16, "s", 2, b"\x01\xc1"], [99, "k"],
    ],
)  # fmt: skip
def test_what_is_refused_in_a_frame_is_refused_alone(op: list[Any]) -> None:
    item = msgspec.msgpack.encode([0, 1, [op]])
    raw = msgspec.msgpack.encode([1, "x", 1, 1, msgspec.Raw(item)])
    with pytest.raises(CrdtError) as alone:
        Change.decode(raw)
    with pytest.raises(CrdtError) as framed:
        Change.from_items("x", 1, 1, b"\x91" + item, 1)
    assert (type(alone.value), str(alone.value)) == (type(framed.value), str(framed.value)) == told(slowly, raw)


@settings(max_examples=150, deadline=None)
@given(
    st.integers(0, 1 << 32), st.lists(st.tuples(st.integers(0, 3), st.integers(0, 99), st.integers(-2, 2)), max_size=2)
)
@example(160, [(2, 50, -2), (2, 50, -2)])  # a run whose inside hangs before somebody who is to be read first
def test_columns_are_read_alike_or_refused_alike(seed: int, damages: list[tuple[int, int, int]]) -> None:
    """By a table, or by sorting the runs; and what is read is the whole of one tree in its order."""
    rng = random.Random(seed)
    docs = [Document(actor) for actor in ("a", "bb")]
    for _ in range(rng.randint(1, 14)):
        text = rng.choice(docs).text("t")
        # Mostly at the end: what two write there at once hangs inside of the run of whoever goes on typing.
        text.insert(rng.choice([rng.randint(0, len(text)), len(text), len(text)]), rng.choice(["x", "y", "abc"]))
        if len(text) and not rng.randint(0, 4):
            text.delete(rng.randrange(len(text)))
        if not rng.randint(0, 3):
            docs[0].apply(docs[1].changes_since(docs[0].clock))
            docs[1].apply(docs[0].changes_since(docs[1].clock))
    docs[0].apply(docs[1].changes_since(docs[0].clock))
    docs[0].text("t").append("z")
    table, counts = docs[0].actors, [docs[0].clock.get(actor) for actor in docs[0].actors.names]
    names, root = Ranks(table, range(len(table))), inside.root(docs[0])
    plain: Any = columns.freeze(root.child("t", TextStore), names)
    for which, at, more in damages:  # of the columns: numbers more or less, two numbers in each other's place,
        column = plain[1 + which % 3]
        if which == 3:  # or two runs
            for column in plain[1:4]:
                here = at % len(column)
                column[here], column[here - 1] = column[here - 1], column[here]
        elif more:
            column[at % len(column)] += more
        else:
            other = at * 7 % len(column)
            column[at % len(column)], column[other] = column[other], column[at % len(column)]
    plain[4] = msgspec.msgpack.encode(plain[4])
    seen: list[Any] = []
    for most in (columns.TABLE_MAX, 0):
        with mock.patch.object(columns, "TABLE_MAX", most):
            store = TextStore()
            store.names = table
            try:
                columns.thaw(store, plain, Thaw(range(len(table)), counts))
            except CrdtError as wrong:
                seen.append((type(wrong), None))
                continue
        holder = Document("a")
        inside.root(holder).children["t"] = store
        require_sound(holder)
        authors = [span.first for span in store.spans], [(it.has_gaps, it.count) for it in store.authors.values()]
        seen.append((store.content(), (authors, columns.freeze(store, names))))
    assert seen[0] == seen[1]
    assert damages or seen[0][1] is not None
