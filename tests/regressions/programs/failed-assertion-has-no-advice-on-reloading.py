"""The app imports a shared package, and the test's own assertion fails. That has nothing to do with `reload=`."""

from pathlib import Path

from gossamer.sim import World

Path("app.py").write_text("import msgspec")
try:
    with World() as world:
        world.host("app", "app.py")
        world.run_for(1)
        assert world.now == 0
except AssertionError as error:
    notes = error.__notes__
assert "reload=" not in str(notes), notes
