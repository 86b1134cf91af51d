"""For a program that imports only ``crdt``, whose names are imported by name too."""

from PyInstaller.utils.hooks import collect_submodules

hiddenimports = collect_submodules("crdt")
