"""The filters of ``task list``."""

from __future__ import annotations

import sys
from contextlib import nullcontext
from datetime import datetime
from types import SimpleNamespace
from typing import Any

import click
import pytest

from gossamer.mesh.cli.__main__ import run
from gossamer.mesh.cli.input.times import read_since
from gossamer.mesh.extensions.tasks.cli import commands as task_commands
from gossamer.mesh.extensions.tasks.cli.task_list import TERMINAL_ROWS, Filters, read_state

NOW_MS = 1_800_000_000_000
ROWS = [
    {"id": f"t{n}", "name": "job", "namespace": "default", "state": "failed" if n % 2 else "completed", "progress": 0.0,
     "node": "", "version": str(n % 3), "at_ms": NOW_MS - n * 1000, "error": "first\nsecond", "question": None}
    for n in range(TERMINAL_ROWS + 1)
]  # fmt: skip


@pytest.mark.parametrize(
    ("typed", "age_s"), [("1d", 86_400), ("90m", 5400), ("1.5H", 5400), ("1d12h", 129_600), ("2 hours ago", 7200)]
)
def test_an_age(typed: str, age_s: int) -> None:
    assert read_since(typed, NOW_MS) == NOW_MS - 1000 * age_s


def test_a_date_is_local_unless_it_has_a_zone() -> None:
    assert read_since("2026-01-31") == datetime(2026, 1, 31).timestamp() * 1000
    assert read_since("1970-01-01T01:00:01+01:00") == 1000


@pytest.mark.parametrize("typed", ["", "5", "1M", "1y", "-1d", "1d x", "01/02/2026"])
def test_an_unclear_time_is_refused(typed: str) -> None:
    with pytest.raises(click.BadParameter):
        read_since(typed)


def test_states() -> None:
    assert [*map(read_state, ("FAILED", "cancelled", "waiting-input"))] == ["failed", "canceled", "waiting_input"]
    for typed, meant in (("running", "processing"), ("complted", "completed")):
        with pytest.raises(click.BadParameter, match=f"did you mean '{meant}'"):
            read_state(typed)


def test_the_list_is_filtered_and_then_cut() -> None:
    for limit, ids, has_more in ((1, ["t1"], True), (2, ["t1", "t4"], False)):
        rows, is_cut = Filters(version="1", limit=limit).apply({"tasks": ROWS[3:6]}, {"tasks": ROWS[:3]})
        assert ([each["id"] for each in rows], is_cut) == (ids, has_more)


def test_a_node_cuts_the_list_only_if_it_knows_all_filters() -> None:
    assert [Filters(limit=2, version=each).requests[0]["limit"] for each in (None, "1")] == [2, None]
    assert Filters(limit=2).apply({"tasks": ROWS[:2], "has_more": True})[1]


@pytest.mark.parametrize(
    ("is_terminal", "options", "is_cut"),
    [(True, (), True), (True, ("--limit", "0"), False), (True, ("--json",), False), (False, (), False)],
)
def test_only_a_terminal_has_a_default_limit(
    monkeypatch, capsys, is_terminal: bool, options: Any, is_cut: bool
) -> None:
    client = SimpleNamespace(ask=lambda *_, **__: {"tasks": ROWS, "silent": []})
    monkeypatch.setattr(task_commands, "client_of", lambda *_: nullcontext(client))
    monkeypatch.setattr(sys.stdout, "isatty", lambda: is_terminal)
    assert run(["task", "list", *options]) == 0
    out, err = capsys.readouterr()
    assert (ROWS[-1]["id"] not in out, "incomplete" in err, "\\x0a" in out) == (is_cut, is_cut, False)
