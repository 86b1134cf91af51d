"""Stores the tokens of a blob with many references as one row each, so that a change touches only its own.

    p/ID/TOKEN     a live put
    r/ID/TOKEN     the epoch of its delete

The stored header of such a blob lists no tokens, and its ``rest`` summarizes the rows. A request works on a *view*: a
header that lists the tokens of that request, and whose ``rest`` summarizes the others.

Rows are written before their header, so a crash in between can leave a wrong summary. It is never the only reason to
remove a copy, and the scrubber counts the rows again after each start.
"""

from collections.abc import Collection, Iterator
from contextlib import suppress

import msgspec
from msgspec.structs import replace

from gossamer.mesh.base.errors import StorageFault
from gossamer.mesh.extensions.blobs.log import FOREVER_MS, has_more_puts, is_complete, puts_of
from gossamer.mesh.extensions.blobs.puts import Put, Puts, tally
from gossamer.mesh.extensions.blobs.wire import Header, Number, Rest, encode
from gossamer.mesh.extensions.storage.write_buffer import REMOVED, WriteBuffer
from gossamer.mesh.state.store import Store

LIVE = "p"
RELEASED = "r"
HEAD_TOKENS_MAX = 32  # more are stored as rows, since each change rewrites the whole head
PAGE_TOKENS = 200  # in one message: 16 kB
_ALL = 1 << 30
# What a damaged row becomes. Its key still shows the token, and whether that was deleted.
_UNKNOWN = {LIVE: encode(Put(0, FOREVER_MS)), RELEASED: encode(0)}
_decode_put = msgspec.msgpack.Decoder(Put).decode
_decode_epoch = msgspec.msgpack.Decoder(Number).decode


class TokenRows:
    """The rows of all blobs on one node. Changes go into the commits of ``buffer``."""

    def __init__(self, store: Store, buffer: WriteBuffer) -> None:
        self._store = store
        self._buffer = buffer

    async def view(self, header: Header, tokens: Collection[str]) -> Header | None:
        """Return the stored ``header`` with what is known of ``tokens``, or None if it needs a ``recount`` first."""
        if header.rest is None:
            return header
        rows = Puts()
        try:
            for token in tokens:
                if (epoch := await self._buffer.get(_key(RELEASED, header.id, token))) is not None:
                    rows.released[token] = _decode_epoch(epoch)
                elif (put := await self._buffer.get(_key(LIVE, header.id, token))) is not None:
                    rows.live[token] = _decode_put(put)
        except StorageFault:
            return None
        view = replace(header, rest=tally(header.rest, rows, -1))
        if rows.live or rows.released:
            view.head = Puts.join([puts_of(header), rows]).write(header.head)
        if not is_complete(view) or has_more_puts(view):
            return view
        # Safety: the copy may be removed with these puts, so the rows must confirm that they are the last.
        if self._page(LIVE, header.id, "", len(rows.live) + 1).keys() - rows.live.keys():
            return None
        return view

    def save(self, view: Header) -> Header:
        """Move the tokens of ``view`` to rows if the blob has many. Returns the header to store."""
        puts = puts_of(view)
        rows = Puts({token: puts.live[token] for token in puts.tokens}, puts.released)
        if view.rest is None:
            if len(rows.live) + len(rows.released) <= HEAD_TOKENS_MAX:
                return view
            self.clear(view.id)  # a damaged header may have left some behind
        for token, put in rows.live.items():
            self._buffer.set(_key(LIVE, view.id, token), encode(put))
        for token, epoch in rows.released.items():
            self._buffer.set(_key(RELEASED, view.id, token), encode(epoch))
            self._buffer.set(_key(LIVE, view.id, token), REMOVED)
        return replace(view, head=puts.without_tokens().write(view.head), rest=tally(view.rest or Rest(), rows))

    async def recount(self, id: str) -> Rest:
        """Return the summary of the rows as they are, and replace the damaged ones."""
        released = await self._read_all(RELEASED, id)
        live = await self._read_all(LIVE, id)
        for token in live.keys() & released.keys():
            self._buffer.set(_key(LIVE, id, token), REMOVED)
            del live[token]
        puts = {token: _decode_put(raw) for token, raw in live.items()}
        epochs = {token: _decode_epoch(raw) for token, raw in released.items()}
        return tally(Rest(), Puts(puts, epochs))

    async def _read_all(self, kind: str, id: str) -> dict[str, bytes]:
        prefix = _key(kind, id, "")
        unwritten = self._unwritten(prefix)
        rows = {}
        scan = self._store.scan(prefix)
        with suppress(StorageFault):
            async for key, value in scan:
                rows[key.removeprefix(prefix)] = value
        for key in scan.damaged:
            if key.removeprefix(prefix) not in unwritten:
                rows[key.removeprefix(prefix)] = _UNKNOWN[kind]
                self._buffer.set(key, _UNKNOWN[kind])
        return {token: value for token, value in (rows | unwritten).items() if value is not REMOVED}

    def next_tokens(self, kind: str, id: str, after: str) -> list[str]:
        """Return the page of tokens that follows ``after``, in their order."""
        return [*self._page(kind, id, after, PAGE_TOKENS)]

    def pages(self, kind: str, id: str) -> Iterator[list[str]]:
        """Yield all tokens of one kind. The first page may be empty."""
        tokens = self.next_tokens(kind, id, "")
        yield tokens
        while tokens and (tokens := self.next_tokens(kind, id, tokens[-1])):
            yield tokens

    def end_puts(self, id: str, rest: Rest) -> Rest:
        """Remove the live puts of a blob that has expired. Returns ``rest`` without them."""
        live = self._remove_all(LIVE, id)
        return tally(rest, Puts({token: _decode_put(raw) for token, raw in live.items()}), -1)

    def clear(self, id: str) -> None:
        self._remove_all(LIVE, id)
        self._remove_all(RELEASED, id)

    def _remove_all(self, kind: str, id: str) -> dict[str, bytes]:
        rows = self._page(kind, id, "", _ALL)
        for token in rows:
            self._buffer.set(_key(kind, id, token), REMOVED)
        return rows

    def _page(self, kind: str, id: str, after: str, count: int) -> dict[str, bytes]:
        prefix = _key(kind, id, "")
        unwritten = self._unwritten(prefix)
        # Each unwritten change may remove one of the stored rows.
        stored = self._store.page(f"{prefix}{after}\0", f"{kind}/{id}0", count + len(unwritten))
        rows = {key.removeprefix(prefix): value for key, value in stored} | unwritten
        tokens = sorted(token for token, value in rows.items() if token > after and value is not REMOVED)
        return {token: rows[token] for token in tokens[:count]}

    def _unwritten(self, prefix: str) -> dict[str, bytes]:
        return {key.removeprefix(prefix): value for key, value in self._buffer.unwritten() if key.startswith(prefix)}


def _key(kind: str, id: str, token: str) -> str:
    return f"{kind}/{id}/{token}"
