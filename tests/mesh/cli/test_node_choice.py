"""Which of several nodes on a machine a command or a client takes."""

from __future__ import annotations

from itertools import permutations

import pytest

from mesh.control import connection


@pytest.mark.parametrize("roles", [*permutations(["reader", "writer", "admin"], 2)])
def test_a_reader_comes_last(monkeypatch: pytest.MonkeyPatch, roles: tuple[str, ...]) -> None:
    monkeypatch.setattr(connection, "running", lambda _: [{"mesh": "m", "role": each} for each in roles])
    monkeypatch.setattr(connection, "_any", lambda found: found[0]["role"])
    assert connection.connect(None, is_any=True) == next(each for each in roles if each != "reader")
