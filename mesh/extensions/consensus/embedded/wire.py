"""The commands, queries and results of the store, as MessagePack."""

from typing import Literal, TypeAlias

import msgspec
from msgspec import Struct

from gossamer.mesh.extensions.consensus.base.backend import Range, Transaction, refused
from gossamer.mesh.extensions.consensus.base.errors import Compacted, ConsensusFull, ConsensusRefused, LeaseLost

encode = msgspec.msgpack.Encoder().encode


class Transact(Struct, frozen=True, array_like=True, tag=0):
    """Run a transaction."""

    transaction: Transaction


class Grant(Struct, frozen=True, array_like=True, tag=1):
    """Create a lease, unless it exists."""

    lease: int
    ttl_s: float


class Renew(Struct, frozen=True, array_like=True, tag=2):
    """Count a renewal. It is in the log like any write, so a leader that was deposed cannot confirm one."""

    lease: int


class Revoke(Struct, frozen=True, array_like=True, tag=3):
    """End a lease."""

    lease: int


class Expire(Struct, frozen=True, array_like=True, tag=4):
    """End a lease, unless a further renewal came first."""

    lease: int
    renewals: int


class Read(Struct, frozen=True, array_like=True, tag=5):
    """Ask for a ``Page``."""

    keys: Range
    limit: int
    revision: int


class Watch(Struct, frozen=True, array_like=True, tag=6):
    """Ask for the next ``Changes``. A voter that has not reached ``after`` refuses, unless it ``is_confirmed`` that
    the leader has."""

    keys: Range
    after: int
    is_confirmed: bool = False


class Checkpoint(Struct, frozen=True, array_like=True, tag=7):
    """Record the time that a lease has left, unless a further renewal came first."""

    lease: int
    renewals: int
    left_s: float


Command: TypeAlias = Transact | Grant | Renew | Revoke | Expire | Checkpoint
Query: TypeAlias = Read | Watch


class Refusal(Struct, frozen=True):
    """The result of a command or a query that has changed no key."""

    cause: Literal["full", "leases", "lease", "compacted", "size", "unknown"]
    text: str = ""
    after: int = 0
    oldest: int = 0

    def error(self) -> Exception:
        """What the caller raises."""
        match self.cause:
            case "full":
                return ConsensusFull(self.text)
            case "leases":
                return ConsensusFull(self.text, "Release locks, or let fewer callers wait for them")
            case "lease":
                return LeaseLost()
            case "compacted":
                return Compacted(self.after, self.oldest)
            case "size":
                return refused(self.text)
            case "unknown":
                return ConsensusRefused(f"the voters cannot decode this request ({self.text}). Upgrade them")


def encode_result(result: object) -> bytes:
    """A result, after a byte that is 1 for a ``Refusal``."""
    return (b"\1" if isinstance(result, Refusal) else b"\0") + encode(result)


def decode_result[T](raw: bytes, kind: type[T]) -> T:
    """The reverse of ``encode_result``. Raises the error of a ``Refusal``."""
    if raw[0]:
        raise msgspec.msgpack.decode(raw[1:], type=Refusal).error()
    return msgspec.msgpack.decode(raw[1:], type=kind)
