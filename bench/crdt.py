"""The speed and size of documents, beside pycrdt and loro.

    python -m bench.crdt [rates|traces|together|states|tombstones]… [--json]

Each part prints a table of figures, targets and ratios. Above 1x, gossamer is better. Ratios hold on a busy machine,
and absolute figures only on a quiet one. Where a target is missed, a note shows where the time went.
A library that is not installed is left out. Traces of real editing are
read from ``GOSSAMER_TRACES`` (see tests/crdt/traces/README.md), else from ``../shared/data/editing-traces``.
"""

import cProfile
import gc
import os
import platform
import pstats
import sys
import tracemalloc
from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from typing import Annotated, Any

from bench import libraries, tombstones
from bench.editing import CONCURRENT, SEQUENTIAL, alone, sides, together, trace
from bench.libraries import (
    ACTOR,
    FRAME,
    OPERATIONS,
    ROUNDS,
    SOMEWHERE,
    WALL_MS,
    WORK,
    Run,
    Spent,
    in_turns,
    runs,
    spent,
)
from bench.table import Line, show
from gossamer.crdt import Document, Text

# Each row has a field of ``Spent``, its label, the target for counters, and the target for other types.
# A target is a multiple of pycrdt's rate, with default settings on both sides.
RATES = (
    ("unseen", "local", 2.0, 1.0),
    ("local", "local, its bytes read", 2.0, 1.0),
    ("remote", "remote", 1.0, 1.0),
    ("watched", "remote, events read", 0.8, 0.8),
)


def beside(best: dict[str, Spent], figure: Callable[[Spent], float]) -> dict[str, float]:
    """Return ``figure`` for each of the other libraries."""
    return {who: figure(result) for who, result in best.items() if who != "gossamer"}


def explained(line: Line, work: Run | Callable[[], Any], stage: int | None = None) -> Line:
    """Return ``line``, with a profile as its note if it missed its target."""
    return replace(line, note=f"where the time goes: {profile(work, stage)}") if line.verdict == "missed" else line


def rates() -> Iterator[Line]:
    """Measure rates with one operation in each transaction, and default settings."""
    for work in WORK:
        sides = runs(work)
        best = in_turns(sides, 5 * ROUNDS)  # a round takes about 30 ms, so a single one is noisy
        mine = best["gossamer"]
        for stage, (way, what, counter, other) in enumerate(RATES):
            others = beside(best, lambda result, way=way: OPERATIONS / getattr(result, way))  # type: ignore[misc]
            rate = OPERATIONS / getattr(mine, way)
            target = counter if work.name == "counter" else other
            times = {} if work.name.startswith("text") else {"pycrdt": target}
            yield explained(
                Line(f"{work.name}, {what}", [rate], "/s", beside=others, times=times), sides["gossamer"], stage
            )
        yield Line(f"{work.name}, frames of {FRAME}", [OPERATIONS / mine.framed], "/s")
        yield Line(f"{work.name}, an operation", [mine.size], "B", beside=beside(best, lambda result: result.size))


def traces(names: tuple[str, ...], replay: Any) -> Iterator[Line]:
    """Replay recorded editing sessions."""
    for name in names:
        both = sides(replay, trace(name))
        best = in_turns(both)
        mine = best["gossamer"]
        ways = {"live": ("local", 0.5)} if replay is together else {"local": ("local", 1.0), "remote": ("remote", 0.0)}
        for stage, (way, (part, times)) in enumerate(ways.items()):
            line = Line(
                f"{name}, {way}", [getattr(mine, part) * 1e3], "ms",
                beside=beside(best, lambda result, part=part: getattr(result, part) * 1e3),  # type: ignore[misc]
                times={"pycrdt": times} if times else {},
            )  # fmt: skip
            yield explained(line, both["gossamer"], stage)
        yield Line(f"{name}, an edit", [mine.size], "B", beside=beside(best, lambda result: result.size))


def states() -> Iterator[Line]:
    """Measure the size of whole documents, and the time to load and join them."""
    tracemalloc.start()
    appends()
    peak = tracemalloc.get_traced_memory()[1] / 1e6
    tracemalloc.stop()
    seconds = min(spent(appends) for _ in range(ROUNDS))
    yield Line("100,000 appends to a text in one transaction", [seconds], "s", at_most=1)
    yield Line("the same: memory", [peak], "MB", at_most=100)

    sizes: list[int] = []
    doc = Document(ACTOR, lambda: WALL_MS, lambda change: sizes.append(change.size), keep_history=False)
    for at in range(0, 6400, 64):
        with doc.transaction():
            for number in range(at, at + 64):
                doc.set("s").add(f"k{number:05}")
    yield Line("set add of 7 B, 64 a transaction", [sum(sizes) / 6400], "B", at_most=9)

    for kind, write in DIFFERING.items():
        yield from joins(kind, write)
    yield from restart()
    for kind in ("set", "list", "text, typed on", "text, all over"):
        tracemalloc.start()
        doc = Document("a", keep_history=False)
        fill(doc, kind)
        used = tracemalloc.get_traced_memory()[0] / 50_000
        tracemalloc.stop()
        raw = doc.snapshot()

        def load(raw: bytes = raw) -> Any:
            return Document.load(raw, actor="b")

        yield Line(f"{kind}: memory an element", [used], "B", at_most=250)
        yield Line(f"{kind}: snapshot an element", [len(raw) / 50_000], "B")
        rate = 50_000 / min(spent(load) for _ in range(ROUNDS))
        yield explained(Line(f"{kind}: load, elements", [rate], "/s", at_least=500_000), load)
    sizes_by_turn, memory_by_turn = churn()
    for what, by_turn in (("snapshot", sizes_by_turn), ("memory", memory_by_turn)):
        yield Line(f"churn, 200 rounds to 10: {what}", [by_turn[200] / by_turn[10]], "x", at_most=1.2)


def joins(kind: str, write: Callable[[Document, str, int], Any]) -> Iterator[Line]:
    """Measure the join of two documents that are nearly equal."""
    one, other, snapshot = differing(write)
    before = other_at(other.clock, one)
    changes = spent(lambda: other.apply(one.changes_since(other.clock)))
    assert one.digest() == other.digest()
    yield Line(f"two {kind} of 100,000 that differ by 100: by changes", [changes * 1e3], "ms", at_most=5)
    times = []
    for _ in range(ROUNDS):
        twin = Document.load(before, actor="c")
        times.append(spent(lambda twin=twin: twin.join(snapshot)) * 1e3)  # type: ignore[misc]
        assert twin.digest() == one.digest()
    yield Line("the same by snapshot", [min(times)], "ms")


def restart() -> Iterator[Line]:
    """Measure the load of a large document, as at the start of a node."""
    raw = many_keys()
    seconds = min(spent(lambda: Document.load(raw, actor="b", keep_history=False)) for _ in range(ROUNDS))
    yield Line("a document of 300,000 keys: load", [seconds], "s")
    tracemalloc.start()
    doc = Document.load(raw, actor="b", keep_history=False)
    used, _ = tracemalloc.get_traced_memory()
    tracemalloc.stop()
    yield Line("the same: memory a key", [used / len(doc.live_keys())], "B")


def appends() -> None:
    doc = Document(ACTOR, lambda: WALL_MS, keep_history=False)
    text = doc.text("t")
    with doc.transaction():
        for _ in range(100_000):
            text.append("a")


def differing(write: Callable[[Document, str, int], Any]) -> tuple[Document, Document, bytes]:
    """Return two documents of 100,000 elements, and a snapshot of the first, which has 100 further writes."""
    one = Document("a")
    other = Document("b")
    for at in range(0, 100_000, 4000):
        with one.transaction():
            for number in range(at, at + 4000):
                write(one, f"key{number}", number)
    other.apply(one.changes_since({}))
    for at in range(100):
        write(one, f"key{at * 997}" if at % 2 else f"new{at}", -at)
    return one, other, one.snapshot()


DIFFERING: dict[str, Callable[[Document, str, int], Any]] = {
    "sets": lambda doc, key, value: doc.set("s").add(f"{key}{value if value < 0 else ''}"),
    "maps": lambda doc, key, value: doc.map("m").__setitem__(key, value),
    "documents": lambda doc, key, value: doc.register(key).set(value),
}


def many_keys() -> bytes:
    """Return a snapshot of 300,000 registers, as of a program that keeps each record under its own key."""
    doc = Document("a", keep_history=False)
    for at in range(0, 300_000, 4000):
        with doc.transaction():
            for number in range(at, at + 4000):
                doc.register(f"key{number}").set(number)
    return doc.snapshot()


def other_at(clock: Any, one: Document) -> bytes:
    """The snapshot of what ``one`` was at ``clock``."""
    doc = Document("x")
    doc.apply([change for change in one.changes_since({}) if change.last <= clock.get(change.actor)])
    return doc.snapshot()


def fill(doc: Document, kind: str) -> None:
    if kind == "set":
        for at in range(50_000):
            doc.set("s").add(f"key{at}")
    elif kind == "list":
        for at in range(50_000):
            doc.list("l").append(at)
    elif kind == "text, typed on":
        for at in range(50_000):
            doc.text("t").insert(at, "x")
    else:
        for at in range(50_000):
            doc.text("t").insert(SOMEWHERE[at], "x")


@dataclass
class Entry:
    items: list[int]
    note: Annotated[str, Text]


def churn() -> tuple[dict[int, int], dict[int, int]]:
    """Write, remove and expire. Returns the bytes of a snapshot and of memory, after 10 and 200 rounds."""
    tracemalloc.start()
    doc = Document("a", keep_history=False)
    entries = doc.table("entries", Entry)
    sizes = {}
    used = {}
    for turn in range(1, 201):
        for key in range(50):
            doc.map("m")[f"k{key}"] = turn
            doc.set("s").add(f"k{key}")
            doc.counter(f"c{key}").increment()
            entries[f"{turn:04} {key}"] = Entry([key], "word ")
        for key in range(50):
            doc.map("m").delete(f"k{key}")
            doc.set("s").discard(f"k{key}")
        entries.expire(before=f"{turn:04}")
        if turn in (10, 200):
            sizes[turn] = len(doc.snapshot())
            gc.collect()
            used[turn] = tracemalloc.get_traced_memory()[0]
    tracemalloc.stop()
    return sizes, used


def profile(work: Run | Callable[[], Any], stage: int | None = None, rows: int = 5) -> str:
    """Name the functions in which ``work`` spends most time, each with its share.

    With ``stage``, only that call of ``spent`` is profiled, counted from 0.
    """
    profiler = cProfile.Profile()
    if stage is None:
        profiler.runcall(work)
    else:
        libraries.profilers = iter((*[None] * stage, profiler))
        work()
    timed: dict[Any, Any] = pstats.Stats(profiler).stats  # type: ignore[attr-defined]
    own_times = [(name, own_s) for (_, _, name), (_, _, own_s, *_) in timed.items()]
    total_s = sum(own_s for _, own_s in own_times)
    top = sorted(own_times, key=lambda row: -row[1])[:rows]
    return ", ".join(f"{name.split(' of ')[0].strip('<>')} {own_s / total_s:.0%}" for name, own_s in top)


PARTS: dict[str, Callable[[], Iterator[Line]]] = {
    "rates": rates,
    "traces": lambda: traces(SEQUENTIAL, alone),
    "together": lambda: traces(CONCURRENT, together),
    "states": states,
    "tombstones": tombstones.lines,
}


def run(arguments: list[str]) -> None:
    """Run the named parts, or all of them."""
    parts = [part for part in arguments if part != "--json"] or list(PARTS)
    if unknown := [part for part in parts if part not in PARTS]:
        raise SystemExit(f"unknown part {unknown[0]!r}; choose from {', '.join(PARTS)}")
    for part in parts:
        try:
            show("crdt", PARTS[part]())
        except FileNotFoundError as absent:
            print(f"{part}: {absent.filename} not found; set GOSSAMER_TRACES", file=sys.stderr)
    if "--json" not in arguments:
        python = f"CPython {platform.python_version()}, {os.cpu_count()} cores, load {os.getloadavg()[0]:.1f}"
        print(f"  {python}; the best of {ROUNDS} ({5 * ROUNDS} for rates), in turns, by CPU time")


if __name__ == "__main__":
    run(sys.argv[1:])
