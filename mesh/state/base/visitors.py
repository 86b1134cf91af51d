"""Makes and recognises the log ids of visitors: nodes without a disk, which have a new key at each start.

Since the key is new, a counter is enough to make its log ids unique, and it compresses better than random bytes. The
prefix shows any member that the writer has no disk, also when the member table has long forgotten it.
"""

import base64
import re

from gossamer.transport.identity import LOG_BYTES, NodeId, Origin

PREFIX = b"visit"  # five bytes are exactly eight characters of an actor's name
NUMBER_BYTES = LOG_BYTES - len(PREFIX)
LOGS_MAX = 1 << 8 * NUMBER_BYTES  # per run; further logs get ordinary ids

_PREFIX_TEXT = base64.b32encode(PREFIX).decode().lower()
# The last letter of the key and of the log id is padded with zero bits, so whatever matches can be parsed.
_ACTOR = re.compile(f"[a-z2-7]{{51}}[aq]{_PREFIX_TEXT}[a-z2-7]{{4}}[acegikmoqsuwy246]")


def visitor_origin(node: NodeId, number: int) -> Origin:
    return Origin.of(node, PREFIX + number.to_bytes(NUMBER_BYTES))


def is_visitor(actor: str) -> bool:
    """Whether ``actor`` names the log of a visitor."""
    return _ACTOR.fullmatch(actor) is not None
