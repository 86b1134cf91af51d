"""``node.kv``: a linearizable key-value store with conditional writes and transactions, on top of a ``Backend``."""

import asyncio
from collections.abc import Callable, Iterable, Mapping
from copy import deepcopy
from dataclasses import dataclass
from datetime import timedelta
from functools import partial
from typing import Any

from gossamer.mesh.base.durations import positive_seconds
from gossamer.mesh.core.blocking import live_object
from gossamer.mesh.extensions.consensus.base.backend import (
    Compare,
    Delete,
    Get,
    Outcome,
    Put,
    Range,
    StoredKey,
    Transaction,
)
from gossamer.mesh.extensions.consensus.base.errors import VersionMismatch
from gossamer.mesh.extensions.consensus.recipes.lease import Lease, Service, condition_of, refusal_of, wait_for_all
from gossamer.mesh.extensions.consensus.recipes.listing import read_all
from gossamer.mesh.extensions.consensus.recipes.unknown_fields import UnknownFields
from gossamer.mesh.extensions.consensus.recipes.values import decode_value, encode_text, encode_value, prefix_of
from gossamer.mesh.extensions.consensus.recipes.watch import Feed, KeyWatch
from gossamer.transport.backoff import FULL_JITTER, pause_after

UPDATES_MAX = 100  # attempts of one ``update``
PAUSE_S = 0.002  # the longest first pause between attempts; it doubles
PAUSE_MAX_S = 0.25


@dataclass(frozen=True, slots=True)
class KeyEntry:
    """A key with its value, and the version of the write that has set it."""

    key: str
    value: Any
    version: int


class KeyList(dict[str, Any]):
    """Keys and their values at one moment, in the order of the keys.

    - ``version``: that moment. ``watch(after=version)`` has all later changes.
    - ``versions``: the version of each key.
    - ``has_more``: the limit has left out further keys.
    """

    version: int
    versions: dict[str, int]
    has_more: bool


class KeyValues:
    """Linearizable keys, as ``node.kv`` returns them: each call takes effect at one moment between its start and end.

    A version is an int that grows with each write, and is never used again. 0 stands for a key that does not exist.
    Each call raises ``NoQuorum`` without a majority. A write that may still take effect raises its subclass
    ``OutcomeUnknown``. Writes also raise ``ValueRefused`` and ``ConsensusFull``.
    """

    def __init__(self, service: Callable[[], Service], name: str, values: Any, timeout: float | timedelta) -> None:
        self.name: str = name
        self._service = service
        self._prefix = prefix_of("kv", name)
        self._values = values
        self._timeout_s = positive_seconds("timeout", timeout)

    # -- reading -----------------------------------------------------------------------------------------------------

    async def get(self, key: str, default: Any = None, *, stale: bool = False) -> Any:
        """The value of ``key``, or ``default``. With ``stale`` one voter is enough, and the value may be old.

        A voter that has restarted without a majority may return older stale values than before, or miss a key.
        """
        entry = await self.entry(key, stale=stale)
        return default if entry is None else entry.value

    async def entry(self, key: str, *, stale: bool = False) -> KeyEntry | None:
        """The value together with its version, for a write with ``if_version``. None if the key does not exist."""
        found = await self._read(key, stale)
        return None if found is None else KeyEntry(key, decode_value(key, found.value, self._values), found.modified)

    async def list(
        self, prefix: str = "", *, stale: bool = False, limit: int | None = None, start_after: str | None = None
    ) -> KeyList:
        """The keys that begin with ``prefix``, as a dict. To read them in parts, give a ``limit``, and then the last
        key of each part as ``start_after``.

        Each part is read at its own moment, so the parts together are not one snapshot.
        """
        keys = Range.of_prefix(self._key(prefix))
        if limit is not None and (type(limit) is not int or limit < 1):
            raise ValueError(f"limit must be a positive integer or None, got {limit!r:.80}")
        if start_after is not None:
            keys = Range(min(max(keys.start, self._key(start_after) + b"\0"), keys.end), keys.end)
        page = await read_all(self._service().backend, keys, limit=limit, stale=stale, timeout=self._timeout_s)
        entries = {each.key.removeprefix(self._prefix).decode(errors="replace"): each for each in page.entries}
        found = KeyList({key: decode_value(key, each.value, self._values) for key, each in entries.items()})
        found.version = page.revision
        found.has_more = page.has_more
        found.versions = {key: each.modified for key, each in entries.items()}
        return found

    def watch(self, prefix: str = "", after: int | None = None) -> KeyWatch:
        """The changes of the keys that begin with ``prefix``, from now on, or after that version.

        ``async with kv.watch() as watch`` waits until the watch has begun. To continue in a later run, store
        ``watch.version``. A transaction that you have read only in part is then delivered again.
        """
        keys = Range.of_prefix(self._key(prefix))
        after = None if after is None else _version("after", after)
        return KeyWatch(Feed(self._service(), keys, after, self._timeout_s), self._prefix, self._values)

    # -- writing -----------------------------------------------------------------------------------------------------

    async def put(self, key: str, value: Any, if_version: int | None = None, *, if_held: Lease | None = None) -> int:
        """Set ``key``, and return its new version.

        - ``if_version``: only if the key has this version, else raise ``VersionMismatch``. 0: only if it is new.
        - ``if_held``: only if this lease still holds its lock, else raise ``LeaseLost``. A lease of another mesh or
          etcd cluster raises ``ConsensusRefused``.
        """
        put = Put(self._key(key), encode_value(value, self._values))
        return (await self._write((put,), {} if if_version is None else {key: if_version}, if_held)).revision

    async def delete(self, key: str, if_version: int | None = None, *, if_held: Lease | None = None) -> bool:
        """Delete ``key``, and return whether it existed. The conditions are those of ``put``."""
        delete = Delete(self._key(key))
        return bool((await self._write((delete,), {} if if_version is None else {key: if_version}, if_held)).deleted)

    async def transaction(
        self,
        *,
        put: Mapping[str, Any] | None = None,
        delete: Iterable[str] = (),
        if_versions: Mapping[str, int] | None = None,
        if_held: Lease | None = None,
    ) -> int:
        """Set and delete several keys in one step, and return its version. Nothing is written unless each key of
        ``if_versions`` has that version, and ``if_held`` holds its lock. The errors are those of ``put``."""
        if isinstance(delete, str):
            raise TypeError(f"delete must be a list of keys: write [{delete!r}]")
        puts = [Put(self._key(key), encode_value(value, self._values)) for key, value in (put or {}).items()]
        deletes = [Delete(self._key(key)) for key in delete]
        return (await self._write((*puts, *deletes), if_versions or {}, if_held)).revision

    async def update(self, key: str, function: Callable[[Any], Any], default: Any = None) -> Any:
        """Replace the value by ``function(value)``, and return the result. A key that does not exist counts as
        a copy of ``default``. If another write comes between, ``function`` is called again; the 100th time this raises
        ``VersionMismatch``. In the blocking form ``function`` runs in the caller's thread.

        Stored fields that the type of the values lacks are kept. ``put`` drops them.
        """
        attempt = 1
        while True:
            found = await self._read(key)
            value, raw = self._updated(key, found, function, default)
            if await self._replace(key, found, raw, attempt):
                return value
            attempt += 1

    def _blocking_update(
        self, do: Callable[..., Any], /, key: str, function: Callable[[Any], Any], default: Any = None
    ) -> Any:
        attempt = 1
        while True:
            found = do(self._read, key)
            value, raw = self._updated(key, found, function, default)
            if do(self._replace, key, found, raw, attempt):
                return value
            attempt += 1

    def _updated(
        self, key: str, found: StoredKey | None, function: Callable[[Any], Any], default: Any
    ) -> tuple[Any, bytes]:
        """Return the new value and its stored form."""
        old = deepcopy(default) if found is None else decode_value(key, found.value, self._values)
        unknown = None if found is None or self._values is Any else UnknownFields(found.value, old)
        value = function(old)
        raw = encode_value(value, self._values)
        return value, raw if unknown is None else unknown.add_to(raw, value)

    async def _replace(self, key: str, found: StoredKey | None, raw: bytes, attempt: int) -> bool:
        """One attempt of ``update``. False, after a pause: another write came between."""
        try:
            await self._write((Put(self._key(key), raw),), {key: 0 if found is None else found.modified}, None)
        except VersionMismatch:
            if attempt == UPDATES_MAX:
                raise
            await asyncio.sleep(pause_after(attempt + 1, PAUSE_S, PAUSE_MAX_S, self._service().rng, FULL_JITTER))
            return False
        return True

    def _key(self, key: str) -> bytes:
        return self._prefix + encode_text("a key", key)

    async def _read(self, key: str, stale: bool = False) -> StoredKey | None:
        keys = Range.of_key(self._key(key))
        page = await self._service().backend.read(keys, limit=1, stale=stale, timeout=self._timeout_s)
        return page.entries[0] if page.entries else None

    async def _write(
        self, writes: tuple[Put | Delete, ...], versions: Mapping[str, int], lease: Lease | None
    ) -> Outcome:
        # It may be the blocking form of another client, or of another thread of a task.
        lease = live_object(lease)
        write = partial(self._transact, writes, versions, lease)
        return await (lease._claim.around_write(write) if isinstance(lease, Lease) else write())

    async def _transact(
        self, writes: tuple[Put | Delete, ...], versions: Mapping[str, int], lease: Lease | None
    ) -> Outcome:
        service = self._service()
        compare = [Compare(self._key(key), "modified", _version("a version", it)) for key, it in versions.items()]
        if lease is not None:
            compare.append(await condition_of(lease))
        timeout_s = self._timeout_s
        if service.watches_starting:  # a watch sees what its program writes after it has called ``watch``
            deadline = service.clock() + timeout_s
            await wait_for_all(service.watches_starting, timeout_s)
            timeout_s = max(deadline - service.clock(), timeout_s / 10)
        # The values of several keys may not fit into one answer, so those are read one by one after a failure.
        otherwise = (Get(compare[0].key),) if len(compare) == 1 else ()
        outcome = await service.backend.transact(Transaction((*compare,), writes, otherwise), timeout=timeout_s)
        if outcome.succeeded:
            return outcome
        if lease is not None:
            held = (
                await service.backend.read(Range.of_key(compare[-1].key), timeout=self._timeout_s) if versions else None
            )
            if held is None or not held.entries or held.entries[0].modified != compare[-1].revision:
                raise await refusal_of(lease, service, self._timeout_s)
        for key, expected in versions.items():
            found = outcome.found[0] if otherwise else await self._read(key)
            if (actual := 0 if found is None else found.modified) != expected:
                raise VersionMismatch(key, expected, actual)
        return await self._transact(writes, versions, lease)  # a key that had to be absent was deleted meanwhile

    def __repr__(self) -> str:
        return f"<KeyValues {self.name!r}>"


def _version(what: str, given: int) -> int:
    if type(given) is not int or not 0 <= given < 2**63:
        raise ValueError(f"{what} must be an int returned by a read or write, or 0, got {given!r:.80}")
    return given
