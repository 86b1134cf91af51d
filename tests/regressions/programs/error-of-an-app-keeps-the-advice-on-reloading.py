"""The app imports a shared package, and fails with an error that its globals may explain. The advice stays."""

from pathlib import Path

from gossamer.sim import NodeFailed, World

Path("app.py").write_text("import msgspec\nraise KeyError('already registered')")
try:
    with World() as world:
        world.host("app", "app.py")
        world.run_for(1)
except NodeFailed as error:
    notes = error.__notes__
assert "reload=['msgspec']" in str(notes), notes
