"""Pickled errors name this module, and are also loaded by programs that have imported nothing of gossamer yet."""

from crdt.core.root_errors import *  # noqa: F403
from crdt.core.root_errors import _blank  # noqa: F401
