"""Four processes that share a data directory, beside SQLite in WAL mode with full syncs; and the pause at a takeover.

A cold start lasts from the launch of a process to the end of its first write, here without a search for other nodes.
The pause is the longest write of another process while the host ends.
``python -m bench.shared_folder [--json]``.
"""

import sqlite3
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from itertools import count
from pathlib import Path
from random import Random

from bench.table import Line, show
from gossamer import Client
from gossamer.blocking import BlockingClientTable

ROUNDS = 5
WORKERS = 4
SECONDS = 2.0  # of each rate in each round
AROUND_END_S = 1.5  # a process writes this long while the host ends
SIZES = (1000, 100_000)
TEXT = "A note of some sixty characters, as a web form would send it."


@dataclass
class Note:
    title: str
    text: str


def open_notes(folder: str) -> BlockingClientTable[Note]:
    options = {"discovery": False, "listen": "127.0.0.1:0"}
    client = Client(data=Path(folder) / "notes", node=options, secret="a secret for a bench")
    return client.blocking().table("notes", Note)


def operations(library: str, folder: str) -> dict[str, Callable[[], object]]:
    """Return a durable write of a new record, and a read of a random one."""
    rng = Random()
    if library == "gossamer":
        notes = open_notes(folder)
        return {"write": lambda: notes.add(Note("new", TEXT)), "read": lambda: notes[str(rng.randrange(SIZES[0]))]}
    database = sqlite3.connect(Path(folder) / "notes.db", isolation_level=None, timeout=60)
    database.execute("PRAGMA synchronous = FULL")
    select = "SELECT title, text FROM notes WHERE id = ?"
    return {
        "write": lambda: database.execute("INSERT INTO notes (title, text) VALUES (?, ?)", ("new", TEXT)),
        "read": lambda: Note(*database.execute(select, [rng.randrange(SIZES[0])]).fetchone()),
    }


def work(library: str, folder: str) -> None:
    """Make one write. Then repeat the operation that each line of input names, and print its rate and longest time."""
    by_name = operations(library, folder)
    by_name["write"]()
    print(flush=True)
    for line in sys.stdin:
        name, seconds = line.split()
        began = time.perf_counter()
        ended = began
        longest_s = 0.0
        for done in count(1):
            by_name[name]()
            longest_s = max(longest_s, time.perf_counter() - ended)
            ended = time.perf_counter()
            if ended - began >= float(seconds):
                print(done / (ended - began), longest_s, flush=True)
                break


def fill(folder: str, size: str) -> None:
    notes = open_notes(folder)
    for first in range(0, int(size), 1000):
        notes.update({str(id): Note(f"Note {id}", TEXT) for id in range(first, first + 1000)})
    database = sqlite3.connect(Path(folder) / "notes.db")
    database.executescript("PRAGMA journal_mode = WAL; CREATE TABLE notes (id INTEGER PRIMARY KEY, title, text)")
    with database:
        database.executemany("INSERT INTO notes VALUES (?, ?, ?)", ((id, "Note", TEXT) for id in range(int(size))))
    database.close()


class Worker(subprocess.Popen[str]):
    """A process that runs ``work``, and has made its first write."""

    def __init__(self, library: str, folder: str) -> None:
        began = time.perf_counter()
        command = [sys.executable, "-m", __spec__.name, "work", library, folder]
        super().__init__(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        self.answer()
        self.start_s = time.perf_counter() - began

    def begin(self, operation: str, seconds: float) -> None:
        print(operation, seconds, file=self.stdin, flush=True)

    def answer(self) -> list[float]:
        assert self.stdout is not None
        line = self.stdout.readline()
        if not line:
            raise RuntimeError("a process of the bench has failed")
        return [*map(float, line.split())]


@contextmanager
def filled_folder(size: int) -> Iterator[str]:
    with tempfile.TemporaryDirectory() as folder:
        subprocess.run([sys.executable, "-m", __spec__.name, "fill", folder, str(size)], check=True)
        yield folder


def rates() -> Iterator[Line]:
    with filled_folder(SIZES[0]) as folder, ExitStack() as running:
        workers = {
            library: [running.enter_context(Worker(library, folder)) for _ in range(WORKERS)]
            for library in ("gossamer", "sqlite")
        }
        for operation in ("read", "write"):
            rounds: dict[str, list[float]] = {library: [] for library in workers}
            for _ in range(ROUNDS):
                for library, group in workers.items():
                    for worker in group:
                        worker.begin(operation, SECONDS)
                    rounds[library].append(sum(worker.answer()[0] for worker in group))
            beside = {"sqlite": statistics.median(rounds["sqlite"])}
            yield Line(f"{operation}s of four processes", rounds["gossamer"], "/s", beside=beside)


def pauses(size: int) -> Iterator[Line]:
    with filled_folder(size) as folder:
        for end in ("a kill", "an exit"):
            starts_ms = []
            pauses_ms = []
            for _ in range(ROUNDS):
                with Worker("gossamer", folder) as host, Worker("gossamer", folder) as other:
                    other.begin("write", AROUND_END_S)
                    if end == "a kill":
                        host.kill()
                    host.communicate()
                    _, longest_s = other.answer()
                starts_ms.append(1000 * host.start_s)
                pauses_ms.append(1000 * longest_s)
            beside = {"cold start": statistics.median(starts_ms)}
            yield Line(f"pause after {end}, {size:,} records", pauses_ms, "ms", beside=beside, times={"cold start": 2})


def main() -> None:
    match sys.argv[1:]:
        case ["work", library, folder]:
            work(library, folder)
        case ["fill", folder, size]:
            fill(folder, size)
        case _:
            show("shared_folder", [*rates(), *(line for size in SIZES for line in pauses(size))])


if __name__ == "__main__":
    main()
