"""The exception with which an archive driver rejects a row."""

from gossamer.mesh.base.adapter_errors import AdapterError

__all__ = ["RowRefused"]


class RowRefused(AdapterError):
    """The database works, but cannot store one of the rows, and never will. The others may have been stored."""
