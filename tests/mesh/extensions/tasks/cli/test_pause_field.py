"""How ``task show`` prints a pause that has not begun."""

from __future__ import annotations

import pytest

from gossamer.mesh.cli.output.printer import Output
from gossamer.mesh.extensions.tasks.cli.task_details import print_details


@pytest.mark.parametrize("is_requested", [False, True])
def test_a_pause_is_shown_only_if_requested(is_requested: bool, capsys: pytest.CaptureFixture[str]) -> None:
    empty = {name: [] for name in ("questions", "awaited_signals", "unresolved", "undos", "running", "timeline")}
    task = {"state": "processing", "provisional": False, "pause_requested": is_requested, **empty}
    print_details(Output(json=False), task, [])
    assert capsys.readouterr().out.split()[2:] == (["pause", "requested"] if is_requested else [])
