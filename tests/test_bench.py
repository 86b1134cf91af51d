"""The benches say what they saw in one way, and all of them are on the list."""

from __future__ import annotations

import json
import re
import sys
import tomllib
from pathlib import Path

import pytest

from bench import whole_tables
from bench.__main__ import BENCHES, REFERENCES, main
from bench.table import Line, show

ROOT = Path(__file__).parent.parent


def test_what_shows_lines_is_on_the_list_and_nothing_else_is() -> None:
    shows = {
        path.stem
        for path in (ROOT / "bench").glob("*.py")
        if re.search(r"from bench\.table import Line, .*\bshow\b", path.read_text())
    }
    assert shows == set(BENCHES)


def test_references_are_what_the_extra_installs() -> None:
    extras = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["optional-dependencies"]
    wanted = extras["bench"] + extras["others"] + extras["speed"]
    no_rivals = {"gossamer", "matplotlib", "pandas", "sqlalchemy"}  # the performance page needs these
    assert {re.split(r"[^\w-]", each)[0] for each in wanted} - no_rivals == set(REFERENCES.values())


def test_a_bench_that_is_none_is_named_and_nothing_runs(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(sys, "argv", ["bench", "sim", "nothing"])
    with pytest.raises(SystemExit, match="2"):
        main()
    told = capsys.readouterr()
    assert not told.out
    assert "invalid choice: 'nothing'" in told.err
    assert all(name in told.err for name in BENCHES)


@pytest.mark.parametrize(
    ("line", "verdict"),
    [
        (Line("x", [1, 3, 2], "/s"), ""),
        (Line("x", [1, 3, 2], "/s", at_least=2), "met"),
        (Line("x", [1, 3, 2], "/s", at_least=2.5), "missed"),
        (Line("x", [1, 3, 2], "ms", at_most=2), "met"),
        (Line("x", [1, 3, 2], "ms", at_most=1), "missed"),
        (Line("x", [2], "/s", beside={"a": 1}, times={"a": 2}), "met"),
        (Line("x", [2], "/s", beside={"a": 1.5}, times={"a": 2}), "missed"),
        (Line("x", [2], "ms", beside={"a": 4}, times={"a": 2}), "met"),
        (Line("x", [2], "ms", beside={"a": 3}, times={"a": 2}), "missed"),
        (Line("x", [2], "ms", at_most=2, beside={"a": 3}, times={"a": 2}), "missed"),
        (Line("x", [2], "ms", times={"not installed": 2}), ""),
    ],
)
def test_a_verdict_follows_from_its_targets(line: Line, verdict: str) -> None:
    assert line.verdict == verdict


def test_one_shape_for_programs_and_one_for_people(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    lines = [Line("a thing", [200, 100], "/s", at_least=200, beside={"other": 300}, times={"other": 1}, note="why")]
    show("it", lines)
    head, row, note = capsys.readouterr().out.splitlines()
    assert head.split() == ["seen", "target", "beside"]
    assert re.split(r"  +", row) == ["a thing", "150/s", ">= 200/s, 1x other", "missed", "other 300/s (0.5x)"]
    assert note.strip() == "why"
    monkeypatch.setattr(sys, "argv", ["bench.it", "--json"])
    show("it", lines)
    assert json.loads(capsys.readouterr().out) == {
        "bench": "it", "what": "a thing", "rounds": [200, 100], "unit": "/s", "seen": 150, "at_least": 200,
        "at_most": None, "beside": {"other": 300}, "ratios": {"other": 0.5}, "times": {"other": 1},
        "verdict": "missed", "note": "why",
    }  # fmt: skip


@pytest.mark.slow
def test_each_work_on_a_whole_table_runs_and_checks_its_result() -> None:
    lines = list(whole_tables.measure(1200, rounds=1))
    assert [line.what for line in lines] == list(whole_tables.WORKS.values())
    assert all(line.seen > 0 for line in lines)
    assert sum("SQLite" in line.beside for line in lines) == len(lines) - 2  # it has no second node
