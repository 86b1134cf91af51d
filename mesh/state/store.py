"""``node.store()``: a local key-value store, which is not replicated."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import partial
from itertools import islice
from typing import TYPE_CHECKING, Any, overload

import msgspec

from gossamer.mesh.base.bodies import as_type, encode_stored
from gossamer.mesh.state.base import records
from gossamer.mesh.state.disk.volume import VolumeFull
from gossamer.transport.base import FRAME_BYTES_MAX, Storage, StorageFault, Thread
from gossamer.transport.codec import encode_value
from gossamer.transport.errors import ValueRefused
from gossamer.transport.frame import STREAM_BYTES_MAX
from gossamer.transport.offload import offloaded

if TYPE_CHECKING:
    from gossamer.mesh.state.base.services import Services

KEY_BYTES_MAX = 512
UPDATE_BYTES_MAX = FRAME_BYTES_MAX  # size of the keys and values in one commit, since all other commits wait for it
RECORDS_PER_TURN = 64  # records that a scan reads before it yields to the event loop
NAMED_KEYS_MAX = 5  # damaged keys that an error lists


_decode = msgspec.msgpack.Decoder().decode


class Store:
    """A key-value store on this node's disk. It is not replicated.

    Keys are strings. Values are those of messages, and come back plain unless ``returns=`` names their type. A
    write is on disk when it returns, and reads see only what is on disk. On a node without ``data=``, the store lasts
    until the node stops.

    The methods raise ``StorageFault`` if the disk fails or a requested record is damaged, and ``Closed`` if the node is
    not running.

    Internal: ``page``.
    """

    def __init__(self, name: str, services: Services, check: Callable[[], object]) -> None:
        """``check`` raises unless the caller may use the node now."""
        size = len(name.encode()) if isinstance(name, str) else 0
        if not 0 < size <= STREAM_BYTES_MAX:
            raise ValueError(f"a store's name must be a str of 1 to {STREAM_BYTES_MAX} bytes, got {name!r}")
        self.name = name
        self._env = services.env
        self._prefix = records.stream_key(name)
        self._journal = services.journal
        self._storage = services.storage
        self._check = check

    async def put(self, key: str, value: Any) -> None:
        """Store ``value`` under ``key``, replacing any previous value."""
        await self.update({key: value})

    async def delete(self, key: str) -> None:
        """Remove ``key``. Does nothing if it does not exist."""
        await self.update({}, key)

    async def update(self, changes: Mapping[str, Any], delete: Iterable[str] = ()) -> None:
        """Write ``changes`` and remove the keys in ``delete``, in one atomic commit.

        ``delete`` may also be a single key. Removals are applied first. The call waits while too many other writes wait
        for the disk. If it is cancelled, the commit may or may not happen.

        Raises ``ValueRefused`` if the keys and values together exceed 1 MiB.
        """
        self._check()
        values = {self._key(key): encode_record(value) for key, value in changes.items()}
        puts = [(records.STORE, key, value) for key, value in values.items()]
        deleted = [delete] if isinstance(delete, str) else delete
        deletes = [(records.STORE, key, key + b"\0") for key in map(self._key, deleted)]
        size = sum(len(key) + len(value) for _, key, value in puts) + sum(len(key) for _, key, _ in deletes)
        if size > UPDATE_BYTES_MAX:
            raise ValueRefused(f"a store update must be at most {UPDATE_BYTES_MAX} bytes, got {size}")
        try:
            while not self._journal.has_capacity:
                await self._journal.write([])
                self._check()
            await self._journal.write(puts, deletes)
        except VolumeFull:
            if not deletes:
                raise
            # Bypass the journal, which waits for the space that this may free. That overtakes no earlier update,
            # because all of them have failed.
            self._check()
            await offloaded(self._env, partial(self._storage.commit, puts, deletes), Thread.DISK)

    @overload
    async def get[T](self, key: str, *, returns: type[T]) -> T | None: ...
    @overload
    async def get[Default, T](self, key: str, default: Default, *, returns: type[T]) -> T | Default: ...
    @overload
    async def get(self, key: str, default: Any = None, *, returns: Any = None) -> Any: ...
    async def get(self, key: str, default: Any = None, *, returns: Any = None) -> Any:
        """Return the value of ``key``, or ``default`` if there is none.

        ``returns``: its type, such as a dataclass. Raises ``ValueRefused`` if the value does not fit.
        """
        self._check()
        at = self._key(key)
        raw = self._storage.get(records.STORE, at)
        if raw is not None:
            return _read(key, raw, returns)
        if (records.STORE, at) in self._storage.damaged():
            raise _damaged(self.name, [at])
        return default

    @property
    def is_empty(self) -> bool:
        """Whether the store has no keys."""
        self._check()
        return next(iter(self._storage.scan(records.STORE, self._prefix, self._prefix + b"\xff")), None) is None

    @overload
    def scan[T](self, prefix: str = "", *, returns: type[T]) -> Scan[T]: ...
    @overload
    def scan(self, prefix: str = "", *, returns: Any = None) -> Scan: ...
    def scan(self, prefix: str = "", *, returns: Any = None) -> Scan:
        """Iterate over the keys that start with ``prefix``: ``async for key, value in store.scan("job/")``.

        Keys are in the order of their UTF-8 bytes. A write during the scan is seen if the scan has not passed its key
        yet. Damaged records are skipped; at its end the scan then raises a ``StorageFault`` that names them.
        ``returns`` is as in ``get``; after its error the scan can continue with the next key.
        """
        return Scan(self.name, self._prefix, prefix, self._storage, self._check, returns)

    def page(self, first: str, end: str, count: int) -> list[tuple[str, Any]]:
        """Return up to ``count`` keys in [``first``, ``end``) with their values, skipping damaged records."""
        self._check()
        found = self._storage.scan(records.STORE, self._prefix + first.encode(), self._prefix + end.encode())
        return [(key[len(self._prefix) :].decode(), _decode(raw)) for key, raw in islice(found, count)]

    def _key(self, key: str) -> bytes:
        raw = key.encode() if isinstance(key, str) else b""
        if not 0 < len(raw) <= KEY_BYTES_MAX:
            raise ValueError(f"a store's key must be a str of 1 to {KEY_BYTES_MAX} bytes, got {key!r}")
        return self._prefix + raw

    def __repr__(self) -> str:
        return f"Store({self.name!r})"


class Scan[Result = Any]:
    """An async iterator of ``(key, value)`` pairs, as ``store.scan()`` returns it.

    Each step is a separate read, so you can cancel a step and continue the scan later. After the scan has ended,
    ``damaged`` lists the keys that were skipped because they cannot be read.
    """

    def __init__(
        self, name: str, store: bytes, prefix: str, storage: Storage, check: Callable[[], object], returns: Any = None
    ) -> None:
        self._name = name
        self._storage = storage
        self._check = check
        self._returns = returns
        self._skipped = len(store)  # the length of the store's prefix in each key
        self._from = store + prefix.encode()
        self._next = self._from
        self._after = self._from + b"\xff"  # UTF-8 never contains that byte
        self._steps = 0
        self._has_ended = False
        self.damaged: list[str] = []

    def __aiter__(self) -> Scan[Result]:
        return self

    async def __anext__(self) -> tuple[str, Result]:
        self._steps += 1
        if not self._steps % RECORDS_PER_TURN:
            await asyncio.sleep(0)
        self._check()
        found = next(iter(self._storage.scan(records.STORE, self._next, self._after)), None)
        if found is not None:
            key, raw = found
            self._next = key + b"\0"
            name = key[self._skipped :].decode()
            return name, _read(name, raw, self._returns)
        if not self._has_ended:
            self._has_ended = True
            damaged = [
                key
                for table, key in self._storage.damaged()
                if table == records.STORE and self._from <= key < self._after
            ]
            self.damaged = [key[self._skipped :].decode(errors="replace") for key in damaged]
            if damaged:
                raise _damaged(self._name, damaged)
        raise StopAsyncIteration


def encode_record(value: Any) -> bytes:
    """Encode a value of any supported type for a store. Raises ``ValueRefused``."""
    try:
        return encode_value(value, UPDATE_BYTES_MAX)
    except ValueRefused:
        pass  # the next error, if any, is the one to show
    return encode_stored(value, UPDATE_BYTES_MAX)


def _read(key: str, raw: bytes, returns: Any) -> Any:
    value = _decode(raw)
    try:
        return value if returns is None else as_type(value, returns)
    except ValueRefused as error:
        raise ValueRefused(
            f"{error.rule}; read it without `returns=`, or put it again", f"the record {key!r}"
        ) from None


def _damaged(store: str, keys: Sequence[bytes]) -> StorageFault:
    names = ", ".join(repr(str(key[1 + key[0] :], "utf-8", "replace")) for key in keys[:NAMED_KEYS_MAX])
    more = f" and {len(keys) - NAMED_KEYS_MAX} more" if len(keys) > NAMED_KEYS_MAX else ""
    return StorageFault(f"store {store!r}: {names}{more} cannot be read because of disk corruption. Put or delete it")
