"""A push skips the live page's token file, with which every reader could act as its owner."""

import subprocess
import sys
from pathlib import Path

from gossamer import ControlSocket, Node


def gossamer(*args, check=True):
    done = subprocess.run([sys.executable, "-m", "gossamer", *args], capture_output=True, text=True)
    assert not (check and done.returncode), done.stderr
    return done


Path("app").mkdir()
Path("app/worker.py").write_text("print('hello')\n")
Path("app/web.tokens").write_text(gossamer("secret").stdout.strip() + " kim\n")
with Node("shop", data="shop", secret="abcde-fghij-klmno-pqrst-uvwxy-z", discovery=False, extensions=[ControlSocket]):
    gossamer("folder", "push", "code", "app", "--data", "shop")
    gossamer("folder", "pull", "code", "pulled", "--data", "shop")
if Path("pulled/web.tokens").exists():
    sys.exit("the push has sent web.tokens, which every member can now pull")
