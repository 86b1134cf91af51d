"""A program that calls ``monkey.patch_all()`` still runs its greenlets in a world that is not isolated."""

from pathlib import Path

from gossamer.sim import World

APP = """
from gevent import monkey
monkey.patch_all(thread=False)
import gevent, pathlib
pathlib.Path("sum").write_text(str(gevent.spawn(sum, [1, 2]).get()))
"""

Path("app.py").write_text(APP)
with World() as world:
    world.host("app", "app.py")
    world.run_for(10)
assert Path("sum").read_text() == "3"
