"""After pip has replaced the files of a running node, `gossamer leave` stops it or names the upgrade."""

import atexit
import os
import shutil
import subprocess
import sys
import time
from pathlib import Path

import gossamer

HERE = Path.cwd()
os.environ.update(HOME=str(HERE), XDG_STATE_HOME=str(HERE / "state"), PYTHONUNBUFFERED="1")
Path("mesh.secret").write_text("the long secret of this lab")


def start(*words, until=None, **env):
    """Run a command until it ends or prints `until`. Its `log()` has the output."""
    log = Path(f"{time.monotonic_ns()}.log")
    process = subprocess.Popen(
        [sys.executable, "-m", "gossamer", *words],
        env=os.environ | env,
        stdin=subprocess.DEVNULL,
        stdout=log.open("w"),
        stderr=subprocess.STDOUT,
    )
    atexit.register(process.kill)
    process.log = log.read_text
    while process.poll() is None and not (until is not None and until in process.log()):
        time.sleep(0.1)
    return process


shutil.copytree(Path(gossamer.__file__).parent, HERE / "site" / "gossamer")
node = start("up", "--secret-file", "mesh.secret", until="ready", PYTHONPATH=str(HERE / "site"))
for file in Path("site").rglob("*.py"):
    file.write_text("from gossamer import a_name_of_the_next_release")
leave = start("leave")
if leave.returncode and node.poll() is None and "upgrad" not in leave.log():
    sys.exit(f"FAIL: the node still runs: {leave.log().splitlines()[-1].replace(str(HERE), '.')}")
print("ok")
