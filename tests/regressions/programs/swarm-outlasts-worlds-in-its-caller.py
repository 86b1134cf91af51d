"""Between two results of a swarm, a script runs a host in another folder. The workers must not notice."""

import contextlib
from pathlib import Path

from gossamer.sim import World, swarm

if __name__ == "__main__":
    Path("idle.py").write_text("from gossamer.sim import scenario\n@scenario\ndef idle(world): pass\n")
    Path("other").mkdir()
    Path("other/app.py").write_text("for number in range(300_000): str(number)\n")
    for result in swarm("idle.py::idle", range(100), jobs=2):
        assert not result.broke, result
        with contextlib.chdir("other"), World() as world:
            world.host("app", "app.py")
            world.run_for(1)
