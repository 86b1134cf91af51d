"""The node of a web app runs as "Tables in a web app" says, without a secret. The app's tests use a node with a new
temporary folder, and one of them clears a table.

Right: the running node keeps its records, or pytest's output or log warns that the test has joined another node.
"""

import subprocess
import sys
import time
from dataclasses import dataclass
from pathlib import Path

from gossamer import Node


@dataclass
class Note:
    title: str


Path("test_notes.py").write_text("""
from dataclasses import dataclass
import pytest
from gossamer import Node

@dataclass
class Note:
    title: str

@pytest.fixture
def notes(tmp_path):
    with Node(data=tmp_path) as node:
        node.space().ready()
        yield node.table("notes", Note)

def test_delete_all(notes):
    notes.add(Note("test"))
    notes.clear()
    assert len(notes) == 0
""")
with Node("dev", data="notes-data") as dev:
    notes = dev.table("notes", Note)
    notes.update({str(number): Note("real") for number in range(20)})
    command = [
        sys.executable,
        "-m",
        "pytest",
        "-q",
        "-p",
        "no:asyncio",
        "--basetemp",
        "tmp",
        "-o",
        "log_cli=true",
        "test_notes.py",
    ]
    output = subprocess.run(command, capture_output=True, text=True).stdout
    time.sleep(1)
    kept = len(notes)
if kept < 20 and "secret" not in output and "discovery" not in output:
    sys.exit(
        f"the tests ({output.splitlines()[-1]}) deleted {20 - kept} of 20 records of the running app, without a warning"
    )
