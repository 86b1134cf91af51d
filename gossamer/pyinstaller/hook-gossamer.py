"""``gossamer`` imports ``mesh`` by name, which PyInstaller cannot follow. The hook of ``mesh.compat`` has the rest."""

hiddenimports = ["gossamer.shadowing", "mesh.compat"]
