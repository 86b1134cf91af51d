"""Generated integer keys, which no two replicas share: ``tick << SITE_BITS | site``.

A tick exceeds all that its replica has had, and is at least the number of seconds since 2020. So keys rise, and stay
below 2**53, which JavaScript can hold. Random low bits would collide within hours; a site number does only if two
replicas that have never met have drawn the same one.
"""

import hashlib
from collections.abc import Collection, Iterable, Iterator
from itertools import count

SITE_BITS = 20
EPOCH_S = 1_577_836_800  # the start of 2020
FOLLOWED_TICK_END = 1 << 32  # a program's own key beyond this must not use up the ticks
_DIGITS_MAX = 16
_SITE_MASK = (1 << SITE_BITS) - 1
_TICK_END = 1 << (53 - SITE_BITS)


def site_of(actor: str, actors: Collection[str]) -> int:
    """Return the number for a log. A directory that was copied or restored has another log, and so another number."""
    taken = {_drawn(other, 0) for other in actors if other != actor}
    return next(site for attempt in count() if (site := _drawn(actor, attempt)) not in taken)


def _drawn(actor: str, attempt: int) -> int:
    return int.from_bytes(hashlib.sha256(f"{attempt} {actor}".encode()).digest()[:4]) & _SITE_MASK


def latest_tick(ids: Iterable[str], site: int) -> int:
    """Return the tick that later keys have to exceed, given these ids of a table with generated keys."""
    keys = [int(id) for id in ids if id.isdecimal() and len(id) <= _DIGITS_MAX]
    tick = max(keys, default=0) >> SITE_BITS
    if tick < FOLLOWED_TICK_END:
        return tick
    ticks = ((key >> SITE_BITS, _TICK_END if key & _SITE_MASK == site else FOLLOWED_TICK_END) for key in keys)
    return max((tick for tick, end in ticks if tick < end), default=0)


def keys_after(tick: int, site: int, now_s: float) -> Iterator[int]:
    by_clock = int(now_s) - EPOCH_S
    first = max(tick + 1, by_clock if by_clock < FOLLOWED_TICK_END else 0)
    return count(first << SITE_BITS | site, 1 << SITE_BITS)
