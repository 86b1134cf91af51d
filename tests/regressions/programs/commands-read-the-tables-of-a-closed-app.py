"""A developer looks into the tables of an app that is not running."""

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
assert b"baker" in gossamer("sql", "SELECT payee FROM entries").stdout
assert b"baker" in gossamer("table", "export", "entries").stdout
