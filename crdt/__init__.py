"""Conflict-free replicated data types: a document of typed objects, its changes and its snapshots.

This package does no I/O, and depends on neither the transport nor the node. ``core.causal`` is the kernel of all types,
and ``causal.register`` adds a new one. Programs import from ``gossamer.crdt``.
"""

from importlib import import_module
from typing import TYPE_CHECKING

import crdt.compat  # noqa: F401

if TYPE_CHECKING:
    from crdt.names import *  # noqa: F403
    from crdt.names import __all__ as __all__
else:
    # The names are imported at first use: every command imports ``root_errors``, and few need a document.
    def __getattr__(name):
        is_public = name[:1].isupper() or name in ("fold", "__all__")
        if not is_public or not hasattr(names := import_module("crdt.names"), name):
            raise AttributeError(f"module 'crdt' has no attribute {name!r}")
        return getattr(names, name)

    def __dir__():
        return sorted({*globals(), *__getattr__("__all__")})
