"""A hosted program tells a missing module from a broken one by the traceback, as ``flask run`` does."""

import tempfile
from pathlib import Path

from gossamer.sim import World

PROGRAM = """
try:
    import no_such_module
except ImportError as error:
    if error.__traceback__.tb_next:
        raise
"""

with tempfile.TemporaryDirectory() as folder, World() as world:
    script = Path(folder, "app.py")
    script.write_text(PROGRAM)
    host = world.host("web", script)
    world.run_for(1)
    assert host.exit_code == 0
