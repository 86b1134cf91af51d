"""A script takes the exit code 3 to mean that it should try again once the node takes commands."""

import subprocess
import sys
from dataclasses import dataclass

from gossamer import Node


@dataclass
class Entry:
    payee: str


def gossamer(*words):
    command = [sys.executable, "-m", "gossamer", *words, "--data", "app"]
    return subprocess.run(command, capture_output=True, check=False)


with Node("app", data="app", listen="127.0.0.1:0", discovery=False) as node:
    node.table("entries", Entry).add(Entry("baker"))
    assert gossamer("table", "export", "entries").returncode == 3
assert gossamer("sql", "SELECT payee FROM entries", "--watch").returncode == 3
