"""A machine that was paired by invitation starts a runner, although it has no invitation file."""

import os
import re
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

from gossamer import ControlSocket, Node


def gossamer(*args, check=True):
    done = subprocess.run([sys.executable, "-m", "gossamer", *args], capture_output=True, text=True)
    assert not (check and done.returncode), done.stderr
    return done


def invite(name, role):
    return gossamer("invite", name, "--role", role, "--key", "admin.key").stdout.strip()


def start(*args, until):
    process = subprocess.Popen([sys.executable, "-m", "gossamer", *args], stdout=-1, stderr=-2, text=True)
    running.callback(process.wait)
    running.callback(process.terminate)
    line = ""
    for line in process.stdout:
        if re.search(until, line):
            break
    return process, line.strip()


os.environ["HOME"] = os.environ["XDG_STATE_HOME"] = str(Path.cwd())
gossamer("admin", "create", "--key", "admin.key")
with ExitStack() as running:
    running.enter_context(
        Node(invite=invite("office", "admin"), data="office", listen="127.0.0.1:18001", extensions=[ControlSocket])
    )
    _, line = start("pair", "till", "--key", "admin.key", "--data", "office", until=r"--pair \d{8}")
    till, line = start("up", "--pair", re.search(r"\d{8}", line)[0], "--join", "127.0.0.1:18001", until="^ready")
    assert line.startswith("ready: till"), line
    till.terminate()
    till.wait()
    _, line = start("run", "worker.py", "--folder", "code", until="^ready")
if not line.startswith("ready: till"):
    sys.exit(f"the paired machine cannot be a runner: {line}")
