"""Records the runs of a database, so that a backup can tell whether it continues the one that it replaces.

A member keeps its key when its database is lost, or is put back to an earlier day. So the key does not show that.
"""

from random import Random
from typing import NamedTuple

from gossamer.transport.base import KeyRange, Put, Records

TABLE = "node"
KEY = b"lineage"
KEYS: KeyRange = TABLE, KEY, KEY + b"\0"
RUNS_MAX = 64  # an older copy goes unnoticed only if it is started this often before the next backup
UPGRADED = "upgraded"  # marks the id of a database that an earlier release has used


class Lineage(NamedTuple):
    """The id of a database, the number of its runs, and a random id for each of the latest ones."""

    id: str
    runs: int
    recent: list[str]

    @classmethod
    def parse(cls, text: str) -> Lineage | None:
        try:
            id, runs, *recent = text.split()
            return cls(id, int(runs), recent) if recent else None
        except ValueError:
            return None

    def __str__(self) -> str:
        return " ".join([self.id, str(self.runs), *self.recent])


def record_run(storage: Records, rng: Random, *, is_upgraded: bool) -> Put:
    """Return the record to commit at a start. ``is_upgraded`` means that the database has data, even without one."""
    run = rng.randbytes(4).hex()
    before = Lineage.parse((storage.get(TABLE, KEY) or b"").decode())
    if before is None:
        before = Lineage(UPGRADED * is_upgraded + rng.randbytes(8).hex(), 0, [])
    return TABLE, KEY, str(Lineage(before.id, before.runs + 1, [*before.recent, run][-RUNS_MAX:])).encode()


def continues(later: str, earlier: str) -> bool:
    """Whether a database with the lineage ``later`` once had ``earlier``. Releases before 0.9 have an empty one."""
    new = Lineage.parse(later)
    old = Lineage.parse(earlier)
    if old is None:
        return new is None or new.id.startswith(UPGRADED)
    if new is None or new.id != old.id or new.runs < old.runs:
        return False
    since = new.runs - old.runs
    return since >= len(new.recent) or new.recent[-1 - since] == old.recent[-1]
