"""Carries the arguments and results of calls that do not fit into one message.

All state is at the caller, and ends with the call. The provider fetches large arguments from it, and sends a large
result to it before it answers. So nothing is stored, and nothing has to expire.
"""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterable, AsyncIterator
from contextlib import aclosing
from dataclasses import dataclass, field
from typing import Any

import msgspec

from gossamer.crdt.core.sizes import Oversized
from gossamer.crdt.typed import packing
from gossamer.crdt.typed.conversion import Mismatch
from gossamer.crdt.typed.sizes import count_typed
from gossamer.mesh.base.errors import Busy
from gossamer.mesh.base.waits import retry
from gossamer.mesh.core.extension import Context
from gossamer.mesh.core.node import CoreNode
from gossamer.mesh.messaging.content.received import Encoded, Request
from gossamer.transport.codec import encode_value
from gossamer.transport.errors import ValueRefused
from gossamer.transport.identity import NodeId

VALUE_BYTES_MAX = 4 << 20  # as MessagePack: of the arguments of a call, its result, or one item of its stream
CHUNK_BYTES = 128 << 10
AGAIN_S = 0.1  # delay before a result is offered again to a caller that receives too many at once; a guess

ARGUMENTS, RESULT = "mesh/call-arguments", "mesh/call-result"


def as_message(body: Any) -> Encoded | None:
    """``body``, ready to send; None if it is too large or has no canonical form, and has to be packed instead."""
    try:
        return Encoded(encode_value(body, keep_order=True))
    except ValueRefused:
        return None


def pack(value: Any, what: str) -> bytes:
    """Encode plain values. Raises ``ValueRefused``, which names ``what``."""
    try:
        raw = packing.pack(value, limit_depth=False)
    except Mismatch as wrong:
        raise ValueRefused(f"the value cannot be encoded ({wrong})", what) from None
    check_bytes(len(raw), what)
    return raw


def within_limit(value: Any, what: str) -> Any:
    """Return ``value``, before it is converted. Raises ``ValueRefused`` if it is certain to be too large."""
    try:
        count_typed(value, VALUE_BYTES_MAX)
    except Oversized as error:
        place = f" at `${error.where}`" if error.path else ""
        raise _too_large(f"at least {error.size} bytes", what, place) from None
    return value


def check_bytes(size: int, what: str) -> None:
    """Raise ``ValueRefused`` if ``size`` is above the limit."""
    if size > VALUE_BYTES_MAX:
        raise _too_large(f"{size} bytes", what)


def _too_large(size: str, what: str, place: str = "") -> ValueRefused:
    limit = f"the limit of {VALUE_BYTES_MAX >> 20} MiB{place}"
    return ValueRefused(f"the size of {size} exceeds {limit}; pass a URL, or the name of a blob", what)


@dataclass(slots=True)
class Transfer:
    """The large values of one request to one provider. A stream's next large item waits until ``results`` is empty."""

    id: int
    arguments: bytes = b""
    results: asyncio.Queue[Any] = field(default_factory=lambda: asyncio.Queue(1))


class Transfers:
    """The caller's side: the transfers of its running calls."""

    def __init__(self, context: Context) -> None:
        self._rng = context.rng("agents transfers")  # a counter would repeat after a restart
        self._open: dict[int, Transfer] = {}
        context.serve(ARGUMENTS, self._send_arguments)
        context.serve(RESULT, self._receive_result)

    def open(self) -> Transfer:
        id = self._rng.getrandbits(62) + 1
        self._open[id] = Transfer(id)
        return self._open[id]

    def close(self, transfer: Transfer) -> None:
        self._open.pop(transfer.id, None)

    def _find(self, id: int) -> Transfer:
        if id not in self._open:
            raise ValueRefused("the caller no longer waits for this call")
        return self._open[id]

    async def _send_arguments(self, request: Request[int]) -> AsyncGenerator[bytes]:
        for chunk in _chunks(self._find(request.body).arguments):
            yield chunk

    async def _receive_result(self, request: Request[AsyncIterator[Any]]) -> None:
        transfer = self._find(await anext(request.body))
        await transfer.results.put(await _joined(request.body))


async def fetch_arguments(node: CoreNode, caller: NodeId, transfer: int) -> Any:
    """Fetch large arguments from the caller. Raises what ``node.stream`` raises."""
    chunks: AsyncGenerator[bytes] = node.stream(caller, ARGUMENTS, transfer)
    async with aclosing(chunks):
        return await _joined(chunks)


async def send_result(node: CoreNode, caller: NodeId, transfer: int, value: Any) -> None:
    """Return when the caller has ``value``. The function's own time limit applies. Raises ``ValueRefused``, and what
    ``node.request`` raises."""
    raw = pack(value, "the result")

    async def items() -> AsyncGenerator[Any]:
        for each in (transfer, *_chunks(raw)):
            yield each

    # The function has run, so its result waits for a busy caller.
    await retry(lambda: node.request(caller, RESULT, items(), timeout=None), Busy, AGAIN_S)


def _chunks(raw: bytes) -> list[bytes]:
    return [raw[at : at + CHUNK_BYTES] for at in range(0, len(raw), CHUNK_BYTES)]


async def _joined(chunks: AsyncIterable[bytes]) -> Any:
    raw = bytearray()
    async for chunk in chunks:
        raw += chunk
        check_bytes(len(raw), "the value")
    return msgspec.msgpack.decode(raw)
