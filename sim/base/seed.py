"""Derives all random streams of a run from one seed, by name.

With a single generator, leaving out one fault would shift all later random numbers, and a failing run could not be
shrunk. So each user has an independent stream: ``Random(blake2b(name, key=seed))``. Nothing here depends on
``PYTHONHASHSEED``, on the addresses of objects, or on the order in which streams are first used.
"""

import hashlib
from array import array
from collections.abc import Sequence
from functools import lru_cache
from itertools import pairwise
from random import Random


class Seed:
    """The source of all random numbers in one world."""

    __slots__ = ("_brief", "_key", "_streams", "value")

    def __init__(self, value: int) -> None:
        if not 0 <= value < 1 << 64:
            raise ValueError(f"seed must be from 0 to 2**64-1, got {value}")
        self.value = value
        self._key = value.to_bytes(8, "big")
        self._streams: dict[str, Random] = {}
        self._brief = Random(0)  # reseeded by each call of ``briefly``

    def digest(self, name: str, size: int = 32) -> bytes:
        """Return ``size`` bytes (at most 64) that depend only on the seed and ``name``."""
        return hashlib.blake2b(name.encode(), key=self._key, digest_size=size).digest()

    def stream(self, name: str) -> Random:
        """Return the random generator called ``name``. Repeated calls return the same object."""
        found = self._streams.get(name)
        if found is None:
            found = self._streams[name] = Random(int.from_bytes(self.digest(name), "big"))
        return found

    def briefly(self, name: str) -> Random:
        """Return a temporary generator for ``name``, in its initial state. It is valid until the next call.

        This saves the 2.5 KB that each ``stream`` takes.
        """
        self._brief.seed(int.from_bytes(self.digest(name), "big"))
        return self._brief

    def unseed(self) -> str:
        """Return a fingerprint of the state of all streams, without changing them. Two runs with the same fingerprint
        drew the same random numbers."""
        total = hashlib.blake2b(key=self._key, digest_size=8)
        for name, stream in sorted(self._streams.items()):
            if name.startswith("nemesis"):
                continue  # a replay reads its faults from the plan
            if stream.getstate() == Random(int.from_bytes(self.digest(name), "big")).getstate():
                continue  # whether an unused stream exists can depend on caches, which save a read of a file
            ahead = Random(0)
            ahead.setstate(stream.getstate())
            total.update(f"{name} {ahead.getrandbits(64)}\n".encode())
        return total.hexdigest()

    def source(self, name: str) -> Source:
        """Return a new ``Source`` for the events that ``name`` causes."""
        return Source(int.from_bytes(self.digest("tie/" + name, 8), "big"))


class Source:
    """A small random generator for one cause of events, such as a process or a network path.

    Events that are due at the same time run in the order of their tie-breakers, which they draw from their source. The
    numbers of one source do not depend on other sources, or on how often asyncio steps a task.
    """

    __slots__ = ("_last",)

    def __init__(self, salt: int) -> None:
        self._last = salt

    def tie(self) -> int:
        """Return 64 bits that order the next event, from Knuth's MMIX generator. A ``Random`` would take 2.5 KB."""
        self._last = tie = (self._last * 6364136223846793005 + 1442695040888963407) & 0xFFFF_FFFF_FFFF_FFFF
        return tie

    def pick(self, values: Sequence[int]) -> int:
        """Choose one of 1,024 values by the next ``tie``."""
        return values[self.tie() >> 54]  # the top 10 bits, since the low ones of such a generator have short periods


def _exponential_table() -> tuple[tuple[int, int], ...]:
    """Tabulate the inverse distribution function -ln(1 - u) at u = i / 1024, scaled by 2**20.

    Each row has the value and its rise to the next row. Rounding hides the last bit, in which platforms may differ.
    """
    import math

    values = [round(-math.log(1 - row / 1024) * (1 << 20)) for row in range(1024)]
    values.append(round(math.log(4096) * (1 << 20)))  # instead of infinity at u = 1
    return tuple((low, high - low) for low, high in pairwise(values))


_EXPONENTIAL = _exponential_table()


def exponential(rng: Random, mean: int) -> int:
    """Draw an exponentially distributed number with about this mean, and at most 8.3 times as large.

    It uses only integers, so the result is the same on every platform.
    """
    bits = rng.getrandbits(20)  # 10 choose the row, and 10 interpolate
    low, rise = _EXPONENTIAL[bits >> 10]
    return (mean * (low + (rise * (bits & 1023) >> 10))) >> 20


@lru_cache(16)
def exponentials(least: int, mean: int) -> Sequence[int]:
    """Return 1,024 equally likely values of ``least + exponential(mean)``, from which ``Source.pick`` chooses."""
    return array("q", [least + (mean * (low + rise // 2) >> 20) for low, rise in _EXPONENTIAL])


def chance(rng: Random, probability: float) -> bool:
    """Return true with this probability. It always draws once, so the probability does not shift later draws."""
    return rng.random() < probability
