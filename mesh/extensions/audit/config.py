"""Settings of a node's audit log."""

from dataclasses import dataclass


@dataclass(frozen=True, slots=True, kw_only=True)
class AuditConfig:
    """Whether a node keeps an audit log, and how much of it."""

    # None keeps one in a mesh by invitation, and on a node with `allow_exec`.
    enabled: bool | None = None
    # Bytes of all entries. Beyond that, the oldest are removed. An entry takes 300 to 500 bytes.
    bytes_max: int = 64 << 20

    def __post_init__(self) -> None:
        if self.bytes_max < 64 << 10:
            raise ValueError(f"bytes_max must be at least 64 KiB, got {self}")
