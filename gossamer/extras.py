"""Explains why a public module that needs an extra cannot be imported."""

from collections.abc import Iterator
from contextlib import contextmanager
from importlib import import_module


@contextmanager
def importing_extra(name: str) -> Iterator[None]:
    """Wrap the imports of ``gossamer.NAME`` to report a missing extra. Its extension and extra are also ``name``."""
    import_module("gossamer.mesh.base.extensions").require(name, f"gossamer.{name}")
    try:
        yield
    except ModuleNotFoundError as missing:
        missing.add_note(f"gossamer.{name} needs an extra: pip install '.[{name}]' in the gossamer checkout")
        raise
