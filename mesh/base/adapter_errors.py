"""The errors of adapters, which connect a node to brokers, registries and databases. No error contains a password."""

from gossamer.crdt.core.root_errors import MeshError, UsageError

__all__ = ["AdapterError", "InvalidUrl", "MissingExtra"]


class AdapterError(MeshError):
    """A broker, registry or archive cannot be used at the moment. A write that raised it may have taken effect.

    ``reason`` is the cause, and ``remedy`` what to do about it, if that is known.
    """

    def __init__(self, reason: str, remedy: str = "") -> None:
        super().__init__(f"{reason}. {remedy}" if remedy else reason)
        self.reason = reason
        self.remedy = remedy


class InvalidUrl(AdapterError, UsageError, ValueError):
    """The URL of a server is malformed, or has a scheme or an option that no driver knows."""


class MissingExtra(AdapterError, UsageError, ImportError):
    """The client library of a driver, or a part of gossamer, is not installed. ``remedy`` is how to install it."""
