"""The guide's crew with two coordinators finishes a task whose coordinator is killed."""

from __future__ import annotations

import json
import re
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.mesh.cli.nodes import read_until
from tests.test_docs import ROOT, Reader, blocks

pytestmark = [pytest.mark.slow, pytest.mark.posix]

PAGE = "docs/guides/crews.md"
FILE = re.compile(r"```\w+\n# (\S+)\n(.*?)```", re.S)
# Each is a command, followed by the lines that it prints.
SECRET, RUN, SUBMIT, WATCH_QUESTION, KILL, ANSWER, WATCH_RESULT = (
    entry.strip().split("\n")
    for kind, text in blocks(PAGE)
    if kind == "console"
    for entry in re.split(r"^\$ ", text, flags=re.M)[1:]
)
EDITING = '    print("editing", title)\n'
WAIT_FOR_KILL = """\
    import asyncio, os
    while not os.path.exists("killed"):
        await asyncio.sleep(0.05)
"""


@pytest.fixture
def reader(tmp_path: Path) -> Iterator[Reader]:
    """A reader who has saved the guide's files, and whose nodes stay on loopback."""
    for name, text in FILE.findall((ROOT / PAGE).read_text(encoding="utf-8")):
        (tmp_path / name).write_text(text, encoding="utf-8")
    with ExitStack() as cleanup:
        reader = Reader(tmp_path, cleanup)
        reader.variables |= {"GOSSAMER_LISTEN": "127.0.0.1:0", "GOSSAMER_DISCOVERY": "false"}
        yield reader


def start_crew(reader: Reader) -> subprocess.Popen[str]:
    reader.type(*SECRET)
    reader.type(*RUN)
    (crew,) = reader.running
    reader.cleanup.callback(stop_crew, crew)  # so that the supervisor stops its processes after a failure, too
    return crew


def stop_crew(crew: subprocess.Popen[str]) -> str:
    """Return the rest of its output."""
    crew.terminate()
    assert crew.stdout is not None
    return crew.stdout.read()


def kill(reader: Reader, coordinator: str) -> None:
    (command,) = KILL
    reader.type(command.replace("coordinator-1", coordinator))


def insert_after(file: Path, line: str, addition: str) -> None:
    text = file.read_text(encoding="utf-8")
    assert text.count(line) == 1
    file.write_text(text.replace(line, line + addition), encoding="utf-8")


def last_coordinator(output: str) -> str:
    return str(re.findall(r" on (coordinator-\d)", output)[-1])


def test_the_guide_runs_as_typed(reader: Reader) -> None:
    crew = start_crew(reader)
    reader.type(*SUBMIT)
    owner = last_coordinator(reader.type(*WATCH_QUESTION))

    kill(reader, owner)
    reader.type(*ANSWER)
    reader.type(*WATCH_RESULT)

    output = stop_crew(crew)
    assert f"{owner}  ended with exit code -9; restarting" in output
    assert output.count("writing about tea") == 1


def test_the_other_coordinator_repeats_only_the_interrupted_step(reader: Reader) -> None:
    """Here the killed process stays down, so a crew with one coordinator could not pass."""
    insert_after(reader.folder / "crew.toml", "count = 2\n", 'restart = "never"\n')
    insert_after(reader.folder / "worker.py", EDITING, WAIT_FOR_KILL)
    crew = start_crew(reader)
    reader.type(*SUBMIT)
    reader.type(*WATCH_QUESTION)
    reader.type(*ANSWER)
    read_until(crew, "editing Leaves")
    _, task_id = SUBMIT
    owner = json.loads(reader.type(f"gossamer task show {task_id} --json"))["node"]

    kill(reader, owner)
    (reader.folder / "killed").touch()

    assert last_coordinator(reader.type(*WATCH_RESULT)) != owner
    output = stop_crew(crew)
    assert "editing Leaves" in output
    assert "writing about tea" not in output
