"""The last stage of `.ci/full` fails for exactly those tests that no stage has run."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests import skips

CASES = """
import os, pytest

@pytest.mark.parametrize("stage", ["first", "second", "none"])
def test_case(stage):
    if stage != os.environ["STAGE"]:
        pytest.skip("another stage")

@pytest.mark.skip("marked")
def test_marked(): ...

@pytest.mark.xfail(strict=True)
def test_known_fault():
    assert False
"""
MODULE = """
import os, pytest

if os.environ["STAGE"] != {!r}:
    pytest.skip("no package", allow_module_level=True)

def test_it(): ...
"""


@pytest.mark.slow
def test_only_tests_that_ran_in_no_stage_fail_the_check(tmp_path, monkeypatch):
    (tmp_path / "test_cases.py").write_text(CASES)
    (tmp_path / "test_later.py").write_text(MODULE.format("second"))
    (tmp_path / "test_never.py").write_text(MODULE.format("none"))
    outcomes = tmp_path / "outcomes"
    variables = os.environ | {"GOSSAMER_OUTCOMES": str(outcomes), "PYTHONPATH": str(Path(__file__).parents[1])}

    def run(stage, *options):
        command = [sys.executable, "-m", "pytest", "-p", "tests.conftest", *options]
        subprocess.run(command, cwd=tmp_path, env=variables | {"STAGE": stage}, check=True)

    run("first", "--numprocesses=1")
    assert {"test_later.py", "test_cases.py::test_case[second]"} <= skips.never_run(outcomes).keys()
    run("second")
    assert skips.never_run(outcomes) == {
        "test_cases.py::test_case[none]": "another stage",
        "test_cases.py::test_marked": "marked",
        "test_never.py": "no package",
    }

    monkeypatch.setitem(skips.EXCUSED, "test_cases.py::*", "a reason")
    assert skips.main(outcomes) == 1
    monkeypatch.setitem(skips.EXCUSED, "test_never.py", "a reason")
    assert skips.main(outcomes) == 0


def test_a_run_that_recorded_nothing_fails_the_check(tmp_path):
    (tmp_path / "outcomes").touch()
    assert skips.main(tmp_path / "outcomes") == 1
