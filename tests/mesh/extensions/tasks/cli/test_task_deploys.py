"""``task check``, ``resolve --accept`` and ``retry --from-step`` around a deploy of a real node."""

from __future__ import annotations

import json
import tarfile
from pathlib import Path

import pytest

from tests.mesh.cli.nodes import Nodes

RELEASED = Path(__file__).parents[4] / "released" / "data" / "0.8"

PROGRAM = """
from pathlib import Path
from gossamer import Agent, Fatal, TaskContext

agent = Agent("shop")

def note(text: object) -> None:
    with Path(__file__).with_name("effects").open("a") as file:
        print(text, file=file)

@agent.task("order")
def order(ctx: TaskContext) -> None:
    print("replayed")
    ctx.once("charge", note, {amount})
    ctx.step("greet", agent.node.publish, "news", "paid")
    ctx.step("pack", note, "pack")
    if not ctx.ask("Ship?", returns=bool):
        raise Fatal("badly packed")
"""


@pytest.mark.slow
def test_a_deploy_is_checked_accepted_and_retried(nodes: Nodes) -> None:
    old = nodes.folder / "old.py"
    new = nodes.folder / "new.py"
    old.write_text(PROGRAM.format(amount=100))
    new.write_text(PROGRAM.format(amount=120))
    ann = nodes.start("ann", program=str(old))
    id = nodes.json("task", "submit", "order")["id"]
    before = nodes.show_when(id, lambda task: task["question"])

    assert nodes.json("task", "check", str(old))["tasks"] == [
        {"id": id, "name": "order", "result": "fits", "reason": ""}
    ]
    checked = nodes.run("task", "check", str(new))
    assert checked.returncode == 1, checked.stderr
    assert checked.stdout.startswith(f"{id} (order) would be held: the `once` 'charge' differs")
    assert "\n0 of 1 open tasks fit" in checked.stdout
    assert nodes.json("task", "show", id) == before

    ann.terminate()
    ann.wait()
    nodes.start("ann", program=str(new))
    nodes.json("task", "answer", id, "false")
    nodes.show_when(id, lambda task: "--accept" in task["reason"])
    assert nodes.run("task", "resolve", id, "--run-again").returncode == 2
    nodes.json("task", "resolve", id, "--accept")
    assert nodes.run("task", "watch", id).returncode == 1

    assert "is a `once`" in nodes.run("task", "retry", id, "--from-step", "charge").stderr
    nodes.json("task", "retry", id, "--from-step", "pack")
    nodes.show_when(id, lambda task: task["question"])
    assert (nodes.folder / "effects").read_text().split() == ["100", "pack", "pack"]


SAGA = """
from gossamer import Agent, Fatal, TaskContext

agent = Agent("shop")

@agent.task("{undo}")
def undo(ctx: TaskContext) -> None:
    ctx.receive("never")

@agent.task("trip")
def trip(ctx: TaskContext) -> None:
    ctx.undo("flight", undo)
    raise Fatal("no hotel")
"""


@pytest.mark.slow
def test_a_check_includes_a_task_that_is_being_undone(nodes: Nodes) -> None:
    old = nodes.folder / "old.py"
    new = nodes.folder / "new.py"
    old.write_text(SAGA.format(undo="release"))
    new.write_text(SAGA.format(undo="refund"))
    nodes.start("ann", program=str(old))
    id = nodes.json("task", "submit", "trip")["id"]
    nodes.show_when(id, lambda task: [undo["state"] for undo in task["undos"]] == ["scheduled"])
    assert nodes.run("task", "check", str(old)).returncode == 0
    checked = nodes.run("task", "check", str(new))
    assert checked.returncode == 1
    assert f"{id} (trip) could not be undone" in checked.stdout and "version=" not in checked.stdout


@pytest.mark.slow
def test_a_check_reads_a_directory_of_0_8_and_does_not_change_it(nodes: Nodes) -> None:
    def contents() -> dict[Path, bytes]:
        return {file: file.read_bytes() for file in (nodes.folder / "south").iterdir()}

    with tarfile.open(RELEASED / "tasks.tar.gz") as archive:
        archive.extractall(nodes.folder, filter="data")
    before = contents()
    checked = nodes.run("task", "check", str(RELEASED / "orders.py"), "--data", str(nodes.folder / "south"), "--json")
    rows = json.loads(checked.stdout)["tasks"]
    assert {row["name"] for row in rows if row["result"] == "held"} == {"quote"}
    assert {"order", "nap", "catch", "patient"} <= {row["name"] for row in rows if row["result"] == "fits"}
    assert checked.returncode == 1 and contents() == before
