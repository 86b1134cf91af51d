"""``gossamer task`` with real nodes."""

from __future__ import annotations

import json
import shlex

import pytest

from gossamer.mesh.control.machine.connection import TASK_WAIT_S
from gossamer.mesh.core.extension import JOIN_S
from gossamer.mesh.extensions.records.listing import LIST_SILENT_S
from gossamer.mesh.extensions.records.records import CREATE_S
from gossamer.mesh.extensions.tasks.api.handle import LOADED_BYTES_MAX
from gossamer.mesh.extensions.tasks.store.store import COMMAND_S
from tests.mesh.cli.nodes import Nodes, read_until, until


def suggestions(shown: str) -> list[list[str]]:
    """The arguments of the commands that ``task show`` has printed."""
    return [shlex.split(line)[1:] for line in shown.splitlines() if line.lstrip().startswith("gossamer ")]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("value", "result", "effects"), [('{"n": 1}', {"n": 1}, 1), ("null", None, 1), ("", "charged", 2)]
)
def test_an_uncertain_once_is_resolved_as_show_suggests(nodes: Nodes, value: str, result: object, effects: int) -> None:
    ann = nodes.start("ann")
    id = nodes.begin("pay")
    assert "to resolve" in nodes.run("task", "resolve", id, "charge card", "--run-again").stderr
    ann.kill()
    ann.wait()
    nodes.end_step()
    nodes.start("ann")
    assert nodes.show_when(id, lambda task: task["state"] == "failed")["unresolved"] == ["charge card"]
    wrong = nodes.run("task", "resolve", id, "charge", "--run-again")
    assert wrong.returncode == 1 and "'charge card'" in wrong.stderr

    with_result, run_again = suggestions(nodes.run("task", "show", id[:8], "--data", "ann").stdout)
    done = nodes.run(*[value if each == "VALUE" else each for each in (with_result if value else run_again)])
    assert done.returncode == 0, done.stderr
    assert nodes.run("task", "watch", id).returncode == 0
    task = nodes.json("task", "show", id)
    assert (task["result"], task["unresolved"], nodes.effects) == ([result], [], effects)


@pytest.mark.parametrize("options", [(), ("--result", "1", "--run-again")])
def test_resolve_takes_exactly_one_choice(nodes: Nodes, options: tuple[str, ...]) -> None:
    done = nodes.run("task", "resolve", "id", "step", *options)
    assert done.returncode == 2 and "either --result VALUE or --run-again" in done.stderr


def test_several_questions_are_shown_and_answered_in_any_order(nodes: Nodes) -> None:
    nodes.start("ann")
    id = nodes.json("task", "submit", "order")["id"]
    task = nodes.show_when(id, lambda task: len(task["questions"]) == 2)
    assert [(each["name"], each["data"]) for each in task["questions"]] == [
        ("Which size?", ["S", "M"]),
        ("How many?", None),
    ]
    watcher = nodes.spawn("task", "watch", id)
    assert read_until(watcher, "Which size?") and read_until(watcher, "How many?")
    for _ in range(2):
        assert "does not wait for it yet" in nodes.run("task", "signal", id, "shipped", "17", "--key", "a").stdout
    assert "'shipped' (1)" in nodes.run("task", "show", id).stdout
    _, how_many = suggestions(nodes.run("task", "show", id).stdout)
    assert "another type" in nodes.run(*how_many).stderr
    assert "not asked" in nodes.run("task", "answer", id, "1", "--question", "Why?").stderr
    done = nodes.run(*["3" if each == "VALUE" else each for each in how_many])
    assert done.stdout == "answered 'How many?'; still open: 'Which size?'\n"
    assert nodes.run("task", "answer", id, "M").stdout == "answered\n"
    assert watcher.communicate()[0].splitlines()[-1] == '["M", 3]' and watcher.returncode == 0


def test_large_values_do_not_flood_the_screen(nodes: Nodes) -> None:
    nodes.start("ann")
    for size, words in ((200_000, "200,000 characters; --json prints all"), (LOADED_BYTES_MAX + 1, "too large")):
        id = nodes.json("task", "submit", "repeat", str(size))["id"]
        assert json.loads(nodes.run("task", "watch", id, "--json").stdout.splitlines()[-1])["value"] == "x" * size
        shown = nodes.run("task", "show", id).stdout
        assert words in shown and len(shown) < 5000
        result = nodes.json("task", "show", id)["result"]
        assert result == "x" * size if size < LOADED_BYTES_MAX else result["$large"] >= size


def test_a_result_with_keys_that_json_lacks_is_shown(nodes: Nodes) -> None:
    nodes.start("ann")
    done = nodes.run("task", "submit", "grid", "--watch")
    assert (done.returncode, done.stdout.splitlines()[-1]) == (0, '{"cells": {"(1, 2)": "x", "None": "y"}}')


@pytest.mark.slow
def test_submit_warns_of_a_single_copy_and_watch_says_why_nothing_happens(nodes: Nodes) -> None:
    nodes.start("ann", program=None)
    done = nodes.run("task", "submit", "paint")
    assert "one member" in done.stderr
    watcher = nodes.spawn("task", "watch", done.stdout.strip())
    read_until(watcher, "no agent offers the task 'paint'")
    assert nodes.run("task", "cancel", done.stdout.strip()).returncode == 0
    assert watcher.wait() == 1
    nodes.start("bob", program=None)
    nodes.wait_for_all()
    assert nodes.json("task", "submit", "paint", "--data", "ann")["copies"] == 2


@pytest.mark.slow
def test_without_a_majority_an_end_is_provisional_and_an_answer_fails(nodes: Nodes) -> None:
    nodes.start("ann")
    others = [nodes.start(name, program=None) for name in ("bob", "cal")]
    nodes.wait_for_all()
    at_ann = ("--data", "ann")
    working, asking = nodes.begin("work", *at_ann), nodes.json("task", "submit", "order", *at_ann)["id"]
    nodes.show_when(asking, lambda task: len(task["questions"]) == 2, *at_ann)
    for each in others:
        each.kill()
    until(lambda: nodes.json("status", *at_ann)["members"]["down"] == 2)
    nodes.end_step()

    refused = nodes.run("task", "answer", asking, "M", *at_ann)
    assert (refused.returncode, refused.stdout) == (1, "")
    assert all(words in refused.stderr for words in ("majority", "bob", "cal", "gossamer retire")), refused.stderr
    assert "bob does not answer" in nodes.json("task", "show", asking, *at_ann)["reason"]
    assert nodes.show_when(working, lambda task: task["state"] == "completed", *at_ann)["provisional"]
    assert "completed (provisional" in nodes.run("task", "show", working, *at_ann).stdout
    assert "(provisional)" in nodes.run("task", "list", "--state", "completed", *at_ann).stdout
    assert nodes.run("task", "watch", working, *at_ann).stdout.splitlines()[-1].startswith("provisional")

    for name in ("bob", "cal"):
        retired = nodes.run("retire", name, *at_ann)
        assert (retired.returncode, retired.stdout) == (0, "retired\n") and "run again" in retired.stderr
    assert nodes.run("task", "answer", asking, "M", *at_ann).returncode == 0
    nodes.show_when(working, lambda task: not task["provisional"], *at_ann)


def test_a_command_waits_longer_than_the_node() -> None:
    """Else the user gets "the node does not answer" in place of the names of the missing members."""
    assert max(3 * CREATE_S, LIST_SILENT_S + COMMAND_S) + 2 * JOIN_S < TASK_WAIT_S
