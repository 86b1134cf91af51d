"""An installed add-on of Django has an unrelated name. The second start of its site must work like the first."""

import sys
from pathlib import Path

from gossamer.sim import World

installed = Path("site-packages").resolve()
installed.mkdir()
sys.path.append(str(installed))
(installed / "events.py").write_text("from django.dispatch import Signal\npaid = Signal()\n")
Path("web.py").write_text("""
import time, django.dispatch, events
assert isinstance(events.paid, django.dispatch.Signal)
time.sleep(1000)
""")
with World(seed=1) as world:
    web = world.host("web", "web.py")
    world.run_for(1)
    web.kill()
    web.restart()
    world.run_for(1)
