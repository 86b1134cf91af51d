"""A node with data takes a new secret from a former member only with --merge, and stays the same member."""

import atexit
import json
import os
import subprocess
import sys
from pathlib import Path


def start(machine, *words):
    env = os.environ | {"XDG_STATE_HOME": str(Path(machine).absolute())}
    process = subprocess.Popen([sys.executable, "-m", "gossamer", *words], env=env, stdout=subprocess.PIPE, text=True)
    atexit.register(process.kill)
    return process


def up(machine, *words):
    """Return the id of the node, or None if it has not started."""
    line = start(machine, "up", "--json", "--no-discovery", "--listen", "127.0.0.1:0", *words).stdout.readline()
    return json.loads(line)["id"] if line else None


def found(machine, secret, *words):
    Path(f"{machine}.secret").write_text(secret)
    assert up(machine, machine, "--secret-file", f"{machine}.secret", *words)


def code_of(machine):
    return start(machine, "pair").stdout.readline().partition("gossamer up")[2].split()


def run(machine, *words):
    assert start(machine, *words).wait() == 0


found("office", "the secret of the office")
laptop = up("laptop", *code_of("office"))
run("laptop", "put", "salaries", "confidential", "--confirm", "one", "--timeout", "90")
run("office", "leave")
run("laptop", "leave")
found("office", "the secret after the theft", "--merge")
assert up("laptop", *code_of("office")) is None
assert up("laptop", "--merge", *code_of("office")) == laptop
run("laptop", "leave")
assert up("laptop") == laptop
run("laptop", "get", "salaries")
