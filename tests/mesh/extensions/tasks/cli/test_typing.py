"""What people type, with a real node. The commands run in this process."""

from __future__ import annotations

import json
import sys
from collections.abc import Iterator
from typing import Any

import pytest

from gossamer.mesh.cli.__main__ import run
from tests.mesh.cli.nodes import Nodes, until

PROGRAM = """
import logging
from gossamer import Agent, TaskContext
from .words import POEM

agent = Agent("press")

@agent.capability("poem")
async def poem() -> str:
    logging.getLogger(__name__).info("a poem was \\x1b[1mwanted")
    logging.getLogger(__name__).debug("a detail")
    return POEM

@agent.capability("echo")
async def echo(text: str) -> str:
    return text

@agent.on("solve")
async def solve(equation: str) -> str:
    return equation

@agent.task("report", version=2)
async def report(ctx: TaskContext, zip: str, n: int = 1) -> bool:
    return await ctx.ask("Print it?\\nIt is long.", returns=bool, name="print")

@agent.task("report", version=1)
async def old_report(topic: str) -> None: ...
"""


@pytest.fixture(scope="module")
def press(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Nodes]:
    folder = tmp_path_factory.mktemp("typing")
    (folder / "press").mkdir()
    for name, text in {"__init__": "", "words": 'POEM = "one\\r\\ntwo\\x1b[2J"', "worker": PROGRAM}.items():
        (folder / "press" / f"{name}.py").write_text(text)
    with Nodes(folder) as nodes, (folder / "log").open("w") as log:
        nodes.errors = log
        nodes.start("ann", "--log-level", "INFO", program=str(folder / "press/worker.py"))
        yield nodes


@pytest.fixture
def typed(press: Nodes, capsys: pytest.CaptureFixture[str]) -> Any:
    def typed(*words: str) -> tuple[int, str, str]:
        return run([*words, "--data", press.ready["ann"]["data"]]), *capsys.readouterr()

    return typed


def test_lines_stay_lines_and_the_log_is_shown(press: Nodes, typed: Any) -> None:
    assert typed("call", "poem") == (0, "one\ntwo\\x1b[2J\n", "")
    log = press.folder / "log"
    until(lambda: "INFO press.worker: a poem was \\x1b[1mwanted\n" in log.read_text())
    assert "a detail" not in log.read_text()


def test_a_task_from_pairs_to_its_answer(typed: Any) -> None:
    code, out, _ = typed("task", "submit", "report", "zip=12345", "n=3", "--json")
    task = json.loads(out)
    assert (code, task["arguments"]) == (0, {"zip": "12345", "n": 3})
    until(lambda: "question   Print it?\n           It is long.\n" in typed("task", "show", task["id"])[1])
    assert "mean 'print'" in typed("task", "answer", task["id"], "yes", "--question", "pritn")[2]
    assert typed("task", "answer", task["id"][:8], "yes")[:2] == (0, "answered\n")
    assert typed("task", "watch", task["id"])[1].endswith("true\n")
    assert task["id"] in typed("task", "list", "--since", "1h")[1]
    assert task["id"] not in typed("task", "list", "--since", "2999-01-01")[1]


def test_misspelt_names(typed: Any) -> None:
    code, out, err = typed("task", "submit", "reprot", "zip=1")
    assert code == 0 and "mean 'report'" in err and f"task cancel {out.strip()}" in err
    assert "gossamer call" in typed("task", "submit", "poem")[2]
    assert "--namespace default" in typed("task", "submit", "report", "--namespace", "other")[2]
    assert "mean 'report'" in typed("task", "list", "--name", "repotr")[2]
    assert typed("task", "submit", "report", "topic=tea", "--version", "2")[:2] == (2, "")
    code, _, err = typed("call", "peom")
    assert code == 1 and "mean 'poem'" in err


def test_a_handler_without_a_schema_takes_a_pair_or_a_text(typed: Any) -> None:
    for word in ("x=1", "equation=x=1"):
        assert typed("call", "solve", word, "--agent", "press")[:2] == (0, "x=1\n")


def test_standard_input(typed: Any, tmp_path, monkeypatch) -> None:
    (tmp_path / "in").write_text('{"text": "tea"}', encoding="utf-16")
    for path, words, answer in (
        (tmp_path / "in", ["-"], "tea"), (tmp_path / "in", ["--file", "text=-"], '{"text": "tea"}'),
        ("/dev/null", ["-"], "-"),
    ):  # fmt: skip
        with open(path) as file:  # noqa: PTH123
            monkeypatch.setattr(sys, "stdin", file)
            assert typed("call", "echo", *words)[:2] == (0, answer + "\n")
