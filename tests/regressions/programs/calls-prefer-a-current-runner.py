"""One of two runners cannot load a push. Single calls should prefer the one that has it, as call_each does."""

import atexit
import os
import subprocess
import sys
import time
from pathlib import Path

from gossamer import Node

HERE = Path.cwd()
os.environ.update(HOME=str(HERE), XDG_STATE_HOME=str(HERE / "state"), PYTHONUNBUFFERED="1")
Path("mesh.secret").write_text("the long secret of this lab")
Path("code").mkdir()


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


CODE = """
%s
from gossamer import Agent
agent = Agent("worker")
@agent.capability("version")
async def version() -> int:
    return %d
"""
Path("packages").mkdir()
Path("packages/units.py").touch()
RUN = "run", "worker.py", "--folder", "code", "--secret-file", "mesh.secret"
attic = start(*RUN, "attic", "--listen", "127.0.0.1:18001", until="ready", PYTHONPATH=str(HERE / "packages"))
start(*RUN, "cellar", "--listen", "127.0.0.1:18002", "--join", "127.0.0.1:18001", until="alive: attic")
for code, status in ((CODE % ("", 1), 0), (CODE % ("import units", 2), 1)):
    Path("code/worker.py").write_text(code)
    push = start("folder", "push", "code", "code", "--data", "attic")
    assert push.returncode == status, push.log()
with Node(secret_file="mesh.secret", bootstrap=["127.0.0.1:18001"], alone=False) as node:
    while len(node.agents("version")) < 2:
        time.sleep(0.1)
    time.sleep(2)
    answers = [node.call("version") for _ in range(100)]
    attic.terminate()
    attic.wait()
    assert node.call("version") == 1, "an outdated runner still answers if there is no other"
if 1 in answers:
    sys.exit(f"FAIL: {answers.count(1)} of 100 calls ran the outdated code")
print("ok")
