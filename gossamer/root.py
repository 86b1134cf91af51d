"""Keeps pickled errors loadable. They name this module, and the loading program may not have imported gossamer yet."""

from crdt.core.root_errors import *  # noqa: F403
from crdt.core.root_errors import _blank  # noqa: F401
