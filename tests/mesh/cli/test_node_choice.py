"""Which of several nodes on a machine a command or a client takes."""

from __future__ import annotations

from itertools import permutations

import pytest

from gossamer.mesh.control.machine import connection


@pytest.mark.parametrize("roles", [*permutations(["reader", "writer", "admin"], 2)])
def test_a_reader_comes_last(monkeypatch: pytest.MonkeyPatch, tmp_path, roles: tuple[str, ...]) -> None:
    statuses = [{"mesh": "m", "role": role, "data": str(tmp_path / role)} for role in roles]
    monkeypatch.setattr(connection, "running", lambda _, test_run: statuses)
    monkeypatch.setattr(connection, "_any", lambda found: found[0]["role"])
    assert connection.connect(None, is_any=True) == next(each for each in roles if each != "reader")
