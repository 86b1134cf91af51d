"""The same operations in gossamer, pycrdt and loro, each with its default settings.

Each operation is one transaction, and a second replica applies the updates one at a time. Both are measured with and
without an observer. The libraries take turns, and the least CPU time of ``ROUNDS`` counts.
"""

import gc
import os
import random
import time
from collections.abc import Callable, Iterator
from typing import Any, NamedTuple

from gossamer.crdt import Change, Document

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
    """The processor seconds of each stage, and the size of an update."""

    local: float  # to write, with an observer that gets the bytes
    remote: float  # to apply the updates, without an observer
    size: float  # bytes per operation
    unseen: float = 0.0  # to write without an observer
    watched: float = 0.0  # to apply the updates, with an observer
    framed: float = 0.0  # to apply them from frames


Run = Callable[[], Spent]
Write = Callable[[Any, int], None]


class Work(NamedTuple):
    """One kind of operation in each library: how to open the value, and how to write to it."""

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
    """Return the processor seconds of ``work``. Older objects are frozen, so that collections skip them."""
    gc.collect()
    gc.freeze()
    profiler = next(profilers, None)
    if profiler is not None:
        profiler.enable()
    began = time.process_time()
    work()
    took = time.process_time() - began
    if profiler is not None:
        profiler.disable()
    gc.unfreeze()
    return took


profilers: Iterator[Any] = iter(())  # a profiler or None for each of the next calls of ``spent``


def written(work: tuple[Any, Write], count: int) -> float:
    """Return the seconds that ``count`` writes take."""
    place, write = work

    def local() -> None:
        for at in range(count):
            write(place, at)

    return spent(local)


def taken(take: Callable[[bytes], Any], made: list[bytes]) -> float:
    """Return the seconds that it takes to apply the updates ``made``."""

    def remote() -> None:
        for update in made:
            take(update)

    return spent(remote)


def ours(work: Work, count: int = OPERATIONS) -> Spent:
    open_, write = work.ours
    made: list[bytes] = []
    unseen = written((open_(Document(ACTOR)), write), count)
    doc = Document(ACTOR, on_change=lambda change: made.append(change.encode()))
    local = written((open_(doc), write), count)
    twin = Document("b")
    watched = Document("c")
    other = Document("d")
    is_one_value = work.name in ("map put", "counter")  # a program would not read a whole collection at each event

    def look(update: bytes) -> None:
        for event in watched.apply([Change.decode(update)]):
            seen.append((event.key, event.path, event.type, event.value if is_one_value else None))

    def take() -> None:  # not ``taken``: it would need a wrapper, which the other libraries do not pay for
        for update in made:
            twin.apply([Change.decode(update)])

    seen: list[Any] = []
    remote = spent(take)
    looked = taken(look, made)
    assert twin.digest() == watched.digest() == doc.digest()
    assert len(seen) == count
    changes = [Change.decode(update) for update in made]
    frames = []
    for at in range(0, count, FRAME):
        part = changes[at : at + FRAME]
        body = b"\xdc" + len(part).to_bytes(2, "big") + b"".join(change.item() for change in part)
        frames.append((part[0].seq, part[0].hlc, body, len(part)))

    def framed() -> None:
        for frame in frames:
            other.apply(Change.from_items(ACTOR, *frame))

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
    twin, _ = new()
    watched, place = new()
    seen: list[Any] = []
    watch = place.observe(lambda event: seen.append(event.keys if kind == "Map" else event.delta))
    remote = taken(twin.apply_update, made)
    looked = taken(watched.apply_update, made)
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
    twin, _ = new()
    watched, _ = new()
    seen: list[Any] = []
    watch = watched.subscribe_root(lambda event: seen.append([change.diff for change in event.events]))
    remote = taken(twin.import_, made)
    looked = taken(watched.import_, made)
    del watch
    assert len(seen) == count
    return Spent(local, remote, sum(map(len, made)) / count, unseen, looked)


def runs(work: Work) -> dict[str, Run]:
    """Return the measurement for each library that is installed."""
    found: dict[str, Run] = {"gossamer": lambda: ours(work)}
    if pycrdt is not None:
        found["pycrdt"] = lambda: with_pycrdt(work)
    if loro is not None:
        found["loro"] = lambda: with_loro(work)
    return found


def in_turns(sides: dict[str, Run], rounds: int = ROUNDS) -> dict[str, Spent]:
    """Run the libraries in turns, and return the lowest figures of each."""
    best: dict[str, Spent] = {}
    for _ in range(rounds):
        for name, run in sides.items():
            figures = run()
            best[name] = Spent(*map(min, figures, best.get(name, figures)))
    return best
