"""The PyInstaller hook for ``gossamer``, which imports ``mesh`` lazily. The ``mesh.compat`` hook adds the rest."""

hiddenimports = ["gossamer.shadowing", "mesh.compat"]
