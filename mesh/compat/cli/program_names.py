"""Aliases the module of ``gossamer run FILE`` under its name in release 0.2, so that old pickles still load."""

import importlib.util
import sys
from importlib.machinery import ModuleSpec
from pathlib import Path


def add_former_name(path: Path, name: str) -> None:
    """Release 0.2 ran ``app.py`` as ``agent_app``, and the program's pickles name their classes by that. The alias
    exists before the module ``name``, which may read them while it is imported."""
    former = f"agent_{path.stem}"
    if "." in former or former in sys.modules or importlib.util.find_spec(former) is not None:
        return
    alias = importlib.util.module_from_spec(ModuleSpec(former, None))
    vars(alias)["__getattr__"] = lambda attribute: getattr(sys.modules.get(name), attribute)
    sys.modules[former] = alias
