"""``monkey.patch_all()`` replaced the simulated sleep, so a host slept in real time while its clock stood still."""

from pathlib import Path

from gossamer.sim import World

APP = """
from gevent import monkey
monkey.patch_all(thread=False)
import pathlib, time
began = time.monotonic()
time.sleep(2)
pathlib.Path("slept").write_text(str(round(time.monotonic() - began)))
"""

Path("app.py").write_text(APP)
with World() as world:
    world.host("app", "app.py")
    world.run_for(10)
assert Path("slept").read_text() == "2"
