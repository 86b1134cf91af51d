"""How ``task show`` prints a pause that has not begun."""

from __future__ import annotations

import pytest

from gossamer.mesh.cli.output.printer import Output
from gossamer.mesh.extensions.tasks.cli.task_details import print_details


@pytest.mark.parametrize("is_requested", [False, True])
def test_a_pause_is_shown_only_if_requested(is_requested: bool, capsys: pytest.CaptureFixture[str]) -> None:
    print_details(Output(json=False), {"state": "processing", "question": None, "pause_requested": is_requested}, [])
    assert capsys.readouterr().out.split()[2:] == (["pause", "requested"] if is_requested else [])
