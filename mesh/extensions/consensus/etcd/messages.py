"""The JSON responses of etcd's gRPC gateway, and the classification of its errors.

In its JSON, bytes are base64, integers are text, and a field with a zero value is left out.

Source  etcd's rpc.proto, and ``rpctypes/error.go`` for the texts, which etcd's own client compares too.
"""

from enum import Enum, auto
from typing import Any

from msgspec import Struct, field


class Header(Struct):
    cluster_id: str = ""
    revision: int = 0
    raft_term: int = 0


class Reply(Struct):
    """The base of all etcd responses. A response without a header is not from etcd."""

    header: Header


class KeyValue(Struct):
    key: bytes
    value: bytes = b""
    create_revision: int = 0
    mod_revision: int = 0
    lease: int = 0


class Found(Struct):
    kvs: list[KeyValue] = []
    more: bool = False


class RangeReply(Reply):
    kvs: list[KeyValue] = []
    more: bool = False


class Deleted(Struct):
    deleted: int = 0


class Result(Struct):
    response_range: Found | None = None
    response_delete_range: Deleted | None = None


class TransactionReply(Reply):
    succeeded: bool = False
    responses: list[Result] = []


class TokenReply(Reply):
    token: str


class GrantReply(Reply):
    lease: int = field(name="ID")


class RenewalReply(Reply):
    """The response to a lease renewal. ``ttl`` is 0 if the lease does not exist."""

    ttl: int = field(default=0, name="TTL")


class WatchEvent(Struct):
    kv: KeyValue
    type: str = "PUT"


class WatchReply(Reply):
    """One response of a watch. With ``fragment``, the next response continues this one."""

    created: bool = False
    canceled: bool = False
    cancel_reason: str = ""
    compact_revision: int = 0
    fragment: bool = False
    events: list[WatchEvent] = []


class Line[T](Struct):
    """One answer in a stream, or an error. The place of an error's text differs among versions of etcd."""

    result: T | None = None
    error: dict[str, Any] | str = ""
    message: str = ""

    @property
    def error_text(self) -> str:
        return str(self.error.get("message", "")) if isinstance(self.error, dict) else self.message or self.error


class Cause(Enum):
    """Why a request has failed. Only after ``UNKNOWN`` and ``FULL`` can it have an effect."""

    UNKNOWN = auto()
    UNAVAILABLE = auto()  # another member may serve it, or this one later
    UNUSABLE = auto()  # this address does not work with our settings
    TOKEN = auto()
    NO_AUTH = auto()
    REFUSED = auto()
    FULL = auto()  # etcd also reports this after it has applied the write that crossed the quota
    COMPACTED = auto()
    NO_LEASE = auto()
    LEASE_EXISTS = auto()


_MEANINGS: dict[str, tuple[Cause, str]] = {  # a part of etcd's text: the cause, and the remedy
    "no leader": (Cause.UNAVAILABLE, ""),
    "not capable": (Cause.UNAVAILABLE, ""),
    "not supported for learner": (Cause.UNAVAILABLE, ""),
    "too many requests": (Cause.UNAVAILABLE, ""),
    "invalid auth token": (Cause.TOKEN, ""),
    "revision of auth store is old": (Cause.TOKEN, ""),
    "revision in header is old": (Cause.TOKEN, ""),
    "user name is empty": (Cause.TOKEN, ""),
    "authentication is not enabled": (Cause.NO_AUTH, ""),
    "authentication failed": (Cause.REFUSED, "Check the user in the URL, and the password"),
    "permission denied": (Cause.REFUSED, "Grant the user's role readwrite on the prefix of the URL"),
    "request is too large": (Cause.REFUSED, "Write less at once, or raise etcd's --max-request-bytes"),
    "received message larger than max": (Cause.REFUSED, "Write less at once, or raise etcd's --max-request-bytes"),
    "too many operations": (Cause.REFUSED, "Write less at once, or raise etcd's --max-txn-ops"),
    "too large lease TTL": (Cause.REFUSED, "Choose a shorter time to live"),
    "is a future revision": (Cause.REFUSED, "If etcd was restored from a backup, list the keys again"),
    "CommonName of client": (
        Cause.UNUSABLE,
        "With passwords, etcd's gateway accepts only client certificates without a common name: issue one",
    ),
    "database space exceeded": (Cause.FULL, "Compact and defragment etcd, then run `etcdctl alarm disarm`"),
    "has been compacted": (Cause.COMPACTED, ""),
    "requested lease not found": (Cause.NO_LEASE, ""),
    "lease already exists": (Cause.LEASE_EXISTS, ""),
}


class Failure(Exception):
    """One request has failed. It does not leave this package."""

    def __init__(self, cause: Cause, reason: str, remedy: str = "") -> None:
        super().__init__(reason)
        self.cause = cause
        self.reason = reason
        self.remedy = remedy

    @classmethod
    def of_text(cls, text: str) -> Failure:
        """Classify etcd's error text. Only known words are repeated, since a proxy's error might quote the request."""
        for words, (cause, remedy) in _MEANINGS.items():
            if words in text:
                return cls(cause, words, remedy)
        return cls(Cause.UNKNOWN, "request timed out" if "timed out" in text else "request failed; see its log")
