"""Keeps the compiled code of hosted programs, for all starts and seeds of this process and its forks.

Python's own cache does not suffice. A host writes no bytecode into the project, and a test may deploy a new version of
a file with the same size and time.
"""

import marshal
from collections.abc import Callable
from importlib.util import source_hash
from types import CodeType

from gossamer.sim.base.forks import repeat_in_parent

FILES_MAX = 20_000  # further files are not cached; Django has about 900

_compiled: dict[str, tuple[bytes, CodeType]] = {}  # by path: the hash of the last source, and its code


def code_of(path: str, source: bytes, load: Callable[[], CodeType] | None = None) -> CodeType:
    """Return the code of ``source``. ``load`` may read Python's cache, so it is not used for a changed file."""
    digest = source_hash(source)
    if path in _compiled:
        known_digest, code = _compiled[path]
        if digest == known_digest:
            return code
        load = None
    code = compile(source, path, "exec", dont_inherit=True) if load is None else load()
    if path in _compiled or len(_compiled) < FILES_MAX:
        _compiled[path] = digest, code
        repeat_in_parent(_store, path, digest, marshal.dumps(code))
    return code


def _store(path: str, digest: bytes, marshalled: bytes) -> None:
    _compiled[path] = digest, marshal.loads(marshalled)
