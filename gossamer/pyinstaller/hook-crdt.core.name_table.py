"""The PyInstaller hook for programs that import only ``crdt``. It lists the modules that are imported lazily."""

from PyInstaller.utils.hooks import collect_submodules

hiddenimports = collect_submodules("crdt")
