"""The example with three real nodes, one of which is killed while it writes."""

from __future__ import annotations

import json
import os
import select
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

ROOT = Path(__file__).resolve().parents[4]
GOSSAMER = [sys.executable, "-m", "gossamer"]


def read_until(process: subprocess.Popen[str], wanted: str) -> str:
    """The first line that has ``wanted``."""
    assert process.stdout is not None
    return next(line for line in process.stdout if wanted in line)


def first_to_print(processes, wanted):
    """The name of that process."""
    names = {process.stdout.fileno(): name for name, process in processes.items()}
    printed = dict.fromkeys(names, b"")
    while True:
        readable, _, _ = select.select(names, [], [])
        for pipe in readable:
            data = os.read(pipe, 4096)
            assert data, f"{names[pipe]} has ended"
            printed[pipe] += data
            if wanted in printed[pipe]:
                return names[pipe]


@pytest.mark.slow
def test_a_report_is_finished_though_its_node_is_killed(tmp_path: Path) -> None:
    env = {**os.environ, "PYTHONPATH": str(ROOT), "XDG_STATE_HOME": str(tmp_path)}

    def gossamer(*arguments: str) -> Any:
        done = subprocess.run(
            [*GOSSAMER, *arguments, "--data", "three", "--json"],
            env=env,
            cwd=ROOT,
            capture_output=True,
            text=True,
            check=True,
        )
        return json.loads(done.stdout)

    def node(*arguments: str) -> subprocess.Popen[str]:
        words = [*GOSSAMER, *arguments, "--mesh", f"press-{os.getpid()}"]
        return subprocess.Popen(words, env=env, cwd=ROOT, stdout=subprocess.PIPE, text=True)

    presses = {name: node("run", "examples/press.py", name) for name in ("one", "two")}
    third = node("up", "three")
    try:
        for _ in presses:
            read_until(third, "alive:")
        id = gossamer("task", "submit", "report", '{"topic": "tea"}')["id"]
        # The kill comes before the watcher, which may take longer to start than the step lasts.
        owner = first_to_print(presses, b"writing")
        presses[owner].kill()
        (other,) = presses.keys() - {owner}
        watcher = subprocess.Popen(
            [*GOSSAMER, "task", "watch", id, "--data", "three", "--json"],
            env=env,
            cwd=ROOT,
            stdout=subprocess.PIPE,
            text=True,
        )
        assert watcher.stdout is not None
        events = [json.loads(next(watcher.stdout)) for _ in range(3)]
        assert [each["text"] for each in events] == ["", "", "search"]
        events.append(json.loads(read_until(watcher, "waiting_input")))
        assert events[-1]["node"] == other and events[-1]["value"] == "All about tea, from 2 sources"
        gossamer("task", "answer", id, "true")
        rest, _ = watcher.communicate()
        assert json.loads(rest.splitlines()[-1])["value"] == "published: All about tea, from 2 sources"
        presses[other].terminate()
        lines, _ = presses[other].communicate()
        assert "searching" not in lines and lines.count("writing") == lines.count("publishing") == 1
    finally:
        for each in (*presses.values(), third):
            with each:  # closes its pipe
                each.kill()
