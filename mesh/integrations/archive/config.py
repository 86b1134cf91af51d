"""Settings of a node's own archive."""

from dataclasses import dataclass


@dataclass(frozen=True, slots=True, kw_only=True)
class ArchiveConfig:
    """Limits of the file ``archive.db`` in a node's data directory. They do not apply to a database server.

    A node without a data directory has an archive only with a URL or ``archive=True``, of 64 MiB in memory. A simulated
    node has one only with ``archive=True`` or a ``MemoryArchive``.

    A node that gets a new database URL sends it all that is in this file.
    """

    # Seconds that a task or call stays after its end.
    keep_s: float = 30 * 86_400.0
    # Bytes of the file. Beyond that, the oldest tasks and calls are removed. A short task takes about 600 bytes.
    bytes_max: int = 512 << 20

    def __post_init__(self) -> None:
        if not self.keep_s > 0 or self.bytes_max < 1 << 20:
            raise ValueError(f"keep_s must be positive and bytes_max at least 1 MiB, got {self}")
