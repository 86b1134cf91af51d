"""Explains the clash between a program's own ``mesh``, ``crdt`` or ``sim`` and gossamer's package of that name."""

from importlib.util import find_spec
from pathlib import Path


def require_ours(*packages: str) -> None:
    """Raise ``ImportError`` if importing one of ``packages`` would give the program's own file or folder."""
    for package in packages:
        spec = find_spec(package)
        if spec is None or spec.origin is None:
            continue
        path = Path(spec.origin)
        is_folder = spec.submodule_search_locations is not None
        if is_folder and _holds_gossamer(path.parents[1]):
            continue
        own = path.parent if is_folder else path
        raise ImportError(f"{own} hides gossamer's package {package!r}: rename it, for example to my_{own.name}")


def _holds_gossamer(folder: Path) -> bool:
    """Whether ``folder`` is this installation or another copy, such as a checkout that pytest has put on the path."""
    this = Path(__file__)
    return folder.resolve() == this.parents[1].resolve() or (folder / "gossamer" / this.name).exists()
