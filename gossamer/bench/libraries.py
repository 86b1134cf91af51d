"""The same work done by ours, pycrdt and loro, each with its default settings: one transaction an operation, and a
second replica takes the bytes of each in, one update at a time. All without an observer, and all with one: a writer's
gets the bytes, a reader's looks at what changed. CPU time, sides in turns, the best of ``ROUNDS``."""

from __future__ import annotations

import gc
import os
import random
import time
from collections.abc import Callable, Iterator
from typing import Any, NamedTuple

from crdt import Change, Document

OPERATIONS = 10_000
FRAME = 256  # changes in one frame of the mesh
ROUNDS = int(os.environ.get("ROUNDS", "3"))
WALL_MS = 1_700_000_000_000
ACTOR = "a" * 52  # as long as the mesh's

_rng = random.Random(7)
SOMEWHERE = [_rng.randint(0, at) for at in range(50_000)]

pycrdt: Any
loro: Any
try:
    import pycrdt
except ImportError:
    pycrdt = None
try:
    import loro
except ImportError:
    loro = None


class Spent(NamedTuple):
    """Seconds to write with an observer, and to take in without one; bytes an operation. ``unseen``: seconds to write
    without an observer; ``watched``: to take in with one; ``framed``: to take in from frames."""

    local: float
    remote: float
    size: float
    unseen: float = 0.0
    watched: float = 0.0
    framed: float = 0.0


Run = Callable[[], Spent]
Write = Callable[[Any, int], None]


class Work(NamedTuple):
    """One kind of operation, as each side says it: how to open the place, and what to do there."""

    name: str
    ours: tuple[Callable[[Document], Any], Write]
    pycrdt: tuple[str, Write]
    loro: tuple[str, Write]


WORK = (
    Work(
        "map put",
        (lambda doc: doc.map("x"), lambda m, at: m.__setitem__(f"k{at % 1000}", at)),
        ("Map", lambda m, at: m.__setitem__(f"k{at % 1000}", at)),
        ("map", lambda m, at: m.insert(f"k{at % 1000}", at)),
    ),
    Work(
        "set add",  # they have no set: a map put
        (lambda doc: doc.set("x"), lambda s, at: s.add(f"k{at}")),
        ("Map", lambda m, at: m.__setitem__(f"k{at}", True)),
        ("map", lambda m, at: m.insert(f"k{at}", True)),
    ),
    Work(
        "list append",
        (lambda doc: doc.list("x"), lambda s, at: s.append(at)),
        ("Array", lambda s, at: s.append(at)),
        ("list", lambda s, at: s.insert(at, at)),
    ),
    Work(
        "counter",  # pycrdt has none: a map put
        (lambda doc: doc.counter("x"), lambda c, at: c.increment(1)),
        ("Map", lambda m, at: m.__setitem__("n", at)),
        ("counter", lambda c, at: c.increment(1)),
    ),
    Work(
        "text, typed on",
        (lambda doc: doc.text("x"), lambda t, at: t.insert(at, "a")),
        ("Text", lambda t, at: t.insert(at, "a")),
        ("text", lambda t, at: t.insert(at, "a")),
    ),
    Work(
        "text, all over",
        (lambda doc: doc.text("x"), lambda t, at: t.insert(SOMEWHERE[at], "a")),
        ("Text", lambda t, at: t.insert(SOMEWHERE[at], "a")),
        ("text", lambda t, at: t.insert(SOMEWHERE[at], "a")),
    ),
)


def spent(work: Callable[[], Any]) -> float:
    """CPU seconds. What was made before is no garbage to look for."""
    gc.collect()
    gc.freeze()
    profiler = next(spies, None)
    if profiler is not None:
        profiler.enable()
    began = time.process_time()
    work()
    took = time.process_time() - began
    if profiler is not None:
        profiler.disable()
    gc.unfreeze()
    return took


spies: Iterator[Any] = iter(())  # for the next calls of ``spent``: who looks on, or nobody


def written(work: tuple[Any, Write], count: int) -> float:
    """Seconds to write so many times at a place."""
    place, write = work

    def local() -> None:
        for at in range(count):
            write(place, at)

    return spent(local)


def taken(take: Callable[[bytes], Any], made: list[bytes]) -> float:
    """Seconds to take in these updates."""

    def remote() -> None:
        for each in made:
            take(each)

    return spent(remote)


def ours(work: Work, count: int = OPERATIONS) -> Spent:
    open_, write = work.ours
    made: list[bytes] = []
    unseen = written((open_(Document(ACTOR)), write), count)
    doc = Document(ACTOR, on_change=lambda change: made.append(change.encode()))
    local = written((open_(doc), write), count)
    twin, watched, other = Document("b"), Document("c"), Document("d")
    is_one_value = work.name in ("map put", "counter")  # of what has many elements nobody reads all each time

    def look(update: bytes) -> None:
        for event in watched.apply([Change.decode(update)]):
            seen.append((event.key, event.path, event.type, event.value if is_one_value else None))

    def take() -> None:  # the others need no function around their call either
        for update in made:
            twin.apply([Change.decode(update)])

    seen: list[Any] = []
    remote = spent(take)
    looked = taken(look, made)
    assert twin.digest() == watched.digest() == doc.digest()
    assert len(seen) == count
    changes = [Change.decode(each) for each in made]
    frames = []
    for at in range(0, count, FRAME):
        part = changes[at : at + FRAME]
        body = b"\xdc" + len(part).to_bytes(2, "big") + b"".join(each.item() for each in part)
        frames.append((part[0].seq, part[0].hlc, body, len(part)))

    def framed() -> None:
        for each in frames:
            other.apply(Change.from_items(ACTOR, *each))

    return Spent(local, remote, sum(map(len, made)) / count, unseen, looked, spent(framed))


def with_pycrdt(work: Work, count: int = OPERATIONS) -> Spent:
    kind, write = work.pycrdt
    made: list[bytes] = []

    def new() -> tuple[Any, Any]:
        doc = pycrdt.Doc()
        return doc, doc.get("x", type=getattr(pycrdt, kind))

    _, place = new()
    unseen = written((place, write), count)
    doc, place = new()
    watch = doc.observe(lambda event: made.append(event.update))
    local = written((place, write), count)
    doc.unobserve(watch)
    (twin, _), (watched, place) = new(), new()
    seen: list[Any] = []
    watch = place.observe(lambda event: seen.append(event.keys if kind == "Map" else event.delta))
    remote, looked = taken(twin.apply_update, made), taken(watched.apply_update, made)
    place.unobserve(watch)
    assert len(seen) == count
    return Spent(local, remote, sum(map(len, made)) / count, unseen, looked)


def with_loro(work: Work, count: int = OPERATIONS) -> Spent:
    kind, write = work.loro
    made: list[bytes] = []

    def new() -> tuple[Any, tuple[Any, Write]]:
        doc = loro.LoroDoc()

        def commit(place: Any, at: int) -> None:
            write(place, at)
            doc.commit()

        return doc, (getattr(doc, f"get_{kind}")("x"), commit)

    _, place = new()
    unseen = written(place, count)
    doc, place = new()
    watch = doc.subscribe_local_update(lambda update: made.append(bytes(update)) or True)  # type: ignore[func-returns-value]
    local = written(place, count)
    del watch
    (twin, _), (watched, _) = new(), new()
    seen: list[Any] = []
    watch = watched.subscribe_root(lambda event: seen.append([each.diff for each in event.events]))
    remote, looked = taken(twin.import_, made), taken(watched.import_, made)
    del watch
    assert len(seen) == count
    return Spent(local, remote, sum(map(len, made)) / count, unseen, looked)


def runs(work: Work) -> dict[str, Run]:
    """Each side that is installed."""
    found: dict[str, Run] = {"gossamer": lambda: ours(work)}
    if pycrdt is not None:
        found["pycrdt"] = lambda: with_pycrdt(work)
    if loro is not None:
        found["loro"] = lambda: with_loro(work)
    return found


def in_turns(sides: dict[str, Run], rounds: int = ROUNDS) -> dict[str, Spent]:
    """The least each side spent."""
    best: dict[str, Spent] = {}
    for _ in range(rounds):
        for name, run in sides.items():
            figures = run()
            best[name] = Spent(*map(min, figures, best.get(name, figures)))
    return best
