"""The memory of a loaded text or list with a long history of removals, beside pycrdt and Loro.

Each library loads its own snapshot several times, in a process of its own. The figure is the resident memory that one
more copy adds, so it counts native memory and Python's alike, and leaves out what a load needs only for a moment.
"""

import gc
import subprocess
import sys
from collections.abc import Callable, Iterator
from typing import Any

from bench.editing import CONCURRENT, SEQUENTIAL, Ours, Rust, Yrs, replay_together, trace
from bench.libraries import loro, pycrdt
from bench.memory import resident_mb
from bench.table import Line
from gossamer.crdt import Document

COPIES = 50
QUEUE_LENGTH = 100
QUEUE_ITEMS = 8000  # pycrdt's time grows with the square of this
SLOW_FOR_PYCRDT = ("rustcode", "seph-blog1_ascii")
SIDES: dict[str, Any] = {"gossamer": Ours, "pycrdt": Yrs, "loro": Rust}


def snapshot(replica: Any) -> bytes:
    if isinstance(replica, Ours):
        return replica.doc.snapshot()
    if isinstance(replica, Yrs):
        return bytes(replica.doc.get_update())
    return bytes(replica.doc.export(loro.ExportMode.Snapshot()))


def load(library: str, raw: bytes) -> Any:
    """Return a document whose text has been read, since Loro decodes nothing before that."""
    if library == "gossamer":
        doc: Any = Document.load(raw, actor="reader", keep_history=False)
        str(doc.text("t"))
    elif library == "pycrdt":
        doc = pycrdt.Doc()
        doc.apply_update(raw)
        str(doc.get("t", type=pycrdt.Text))
    else:
        doc = loro.LoroDoc()
        doc.import_(raw)
        doc.get_text("t").to_string()
    return doc


def megabytes(library: str, replica: Any) -> float:
    command = [sys.executable, "-m", __name__, library]
    return float(subprocess.run(command, input=snapshot(replica), stdout=subprocess.PIPE, check=True).stdout)


def queue(side: Any) -> Any:
    """Three writers take turns to append a letter, and to remove the first."""
    writers = [side(actor) for actor in "abc"]
    for number in range(QUEUE_LENGTH + QUEUE_ITEMS):
        writer = writers[number % len(writers)]
        writer.made.clear()
        writer.edit([(min(number, QUEUE_LENGTH), 0, "x"), (0, int(number >= QUEUE_LENGTH), "")])
        for update in [*writer.made]:
            for other in writers:
                if other is not writer:
                    other.take(update)
    return writers[0]


def session(name: str) -> Callable[[Any], Any]:
    recorded = trace(name)

    def replay(side: Any) -> Any:
        if name in CONCURRENT:
            replica, _ = replay_together(side, recorded)
            return replica
        replica = side("a")
        replica.edit([(0, 0, recorded["startContent"])])
        for txn in recorded["txns"]:
            replica.edit(txn["patches"])
        return replica

    return replay


def lines() -> Iterator[Line]:
    rivals = [name for name, module in (("pycrdt", pycrdt), ("loro", loro)) if module is not None]

    def per_item(library: str) -> float:
        return megabytes(library, queue(SIDES[library])) * (1 << 20) / QUEUE_ITEMS

    beside = {library: per_item(library) for library in rivals}
    yield Line("queue of three writers: memory a removed item", [per_item("gossamer")], "B", at_most=60, beside=beside)
    for name in (*SEQUENTIAL, *CONCURRENT):
        replay = session(name)
        libraries = [library for library in rivals if library != "pycrdt" or name not in SLOW_FOR_PYCRDT]
        beside = {library: megabytes(library, replay(SIDES[library])) for library in libraries}
        ours = megabytes("gossamer", replay(Ours))
        yield Line(f"{name}: memory", [ours], "MB", beside=beside, times={"pycrdt": 1 / 1.3})


def _print_megabytes_of_one_copy(library: str, raw: bytes) -> None:
    copies = [load(library, raw) for _ in range(COPIES)]
    gc.collect()
    before = resident_mb()
    copies += [load(library, raw) for _ in range(COPIES)]
    gc.collect()
    print((resident_mb() - before) / COPIES)


if __name__ == "__main__":
    _print_megabytes_of_one_copy(sys.argv[1], sys.stdin.buffer.read())
