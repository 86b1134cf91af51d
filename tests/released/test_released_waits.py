"""Calls that wait still end as they did in a release, and after as much simulated time (see README.md)."""

from __future__ import annotations

import json
import sys
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.released.checks import HERE, holds, run

pytestmark = pytest.mark.released


def calls() -> Iterator[Any]:
    """A parameter for each call in each release's table, with its cells for all conditions."""
    for table in sorted(HERE.glob("*/waits.json")):
        release = table.parent
        by_call = defaultdict(dict)
        for cell, outcome in json.loads(table.read_text(encoding="utf-8")).items():
            call, _condition = cell.split(" / ")
            by_call[call][cell] = outcome
        for call, cells in by_call.items():
            yield pytest.param(release, cells, id=f"{release.name}-{call.replace(' ', '-')}")


def find_breaks(release: Path, cells: dict[str, Any], folder: Path) -> list[str]:
    table = folder / "waits.json"
    table.write_text(json.dumps(cells), encoding="utf-8")
    return run(sys.executable, release / "parts" / "waits.py", "check", table, cwd=folder).splitlines()


@pytest.mark.parametrize(("release", "cells"), list(calls()))
def test_a_call_waits_as_it_did(release: Path, cells: dict[str, Any], tmp_path: Path) -> None:
    holds(release, find_breaks(release, cells, tmp_path))


def test_another_outcome_a_longer_wait_and_an_earlier_error_are_breaks(tmp_path: Path) -> None:
    cells = {
        "request / alone": ["returns", 0, 0],
        "request / handler stuck": ["RequestTimeout", 5, 5],
        "request / killed before": ["NotReached", 5, 5],
    }
    assert find_breaks(HERE / "0.6", cells, tmp_path) == [
        "waits: request / alone: UnknownMember (was returns)",
        "waits: request / handler stuck: takes longer (was RequestTimeout within 5 s)",
        "waits: request / killed before: gives up sooner (was NotReached after 5 s)",
    ]
