"""Two installed packages hold a part of a reloaded one, and must keep working. The test has patched the first.
The second uses filelock, and can be imported only once in a process, as Hugging Face's `datasets` can."""

import sys
from pathlib import Path
from unittest import mock

from gossamer.sim import World

installed = Path("site-packages").resolve()
installed.mkdir()
sys.path.append(str(installed))
(installed / "texting.py").write_text("""
from django.utils.text import slugify
def send(text):
    raise RuntimeError(f"the real service was asked to send {slugify(text)}")
""")
(installed / "filelock.py").write_text("class FileLock: pass\n")  # unless the real one is installed
(installed / "columns.py").write_text("TYPES = set()\n")
(installed / "corpora.py").write_text("""
import columns
from filelock import FileLock
if "image" in columns.TYPES:
    raise KeyError("the type 'image' is already registered")
columns.TYPES.add("image")
""")
Path("shop.py").write_text("import texting\ntexting.send('Shipped')\n")
Path("train.py").write_text("import corpora\n")

with mock.patch("texting.send") as send, World(seed=1) as world:
    world.host("shop", "shop.py")
    world.run_for(1)
assert send.call_count == 1

with World(seed=1) as world:
    hosts = [world.host(name, "train.py") for name in "ab"]
    world.run_until(lambda: all(host.exit_code == 0 for host in hosts))
