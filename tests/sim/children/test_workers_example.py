"""``examples/workers`` fails exactly where its docstring says."""

import runpy
import sys
from pathlib import Path

import pytest

EXAMPLE = Path(__file__).parents[3] / "examples/workers"


@pytest.mark.skipif(sys.platform != "linux", reason="children are simulated as on Linux")
@pytest.mark.parametrize(("name", "fails"), [("two_workers", True), ("one_worker", False), ("without_cache", False)])
def test_the_stale_cache_shows_only_with_two_workers(name, fails, monkeypatch):
    pytest.importorskip("uvicorn")
    monkeypatch.chdir(EXAMPLE)
    scenario = runpy.run_path("scenarios.py")[name]
    errors = [scenario.run(seed).error for seed in range(2)]
    assert ["but the shop shows" in str(error) if fails else error is None for error in errors] == [True, True], errors
