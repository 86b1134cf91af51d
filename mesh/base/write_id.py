"""Identifies a client's write, so that its node recognises a retry. ``mesh/state/receipts.py`` has the design."""

from typing import Annotated, TypeAlias

from msgspec import Meta, Struct

SLOT_BYTES = 16

Number: TypeAlias = Annotated[int, Meta(ge=0, lt=1 << 62)]


class WriteId(Struct, frozen=True, array_like=True):
    """``sequence`` counts the writes of the random ``slot``, and ``sent_ns`` is the time of the first try."""

    slot: Annotated[bytes, Meta(min_length=SLOT_BYTES, max_length=SLOT_BYTES)]
    sequence: Number
    sent_ns: Number
    is_retry: bool = False


class ReceiptExpired(Exception):
    """The write may have been made, but its receipt is no longer stored."""
