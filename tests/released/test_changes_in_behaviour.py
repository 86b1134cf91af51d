"""Each fix that changes behaviour has two programs, which show that it reaches its fault and no further (README.md)."""

import shutil
import sys

import pytest

from tests.released.checks import HERE, run

pytestmark = pytest.mark.released

NEAREST = sorted(HERE.glob("nearest/*.py"))
FIXED = sorted(HERE.glob("fixed/*.py"))


def name_of(program):
    return f"{program.parent.name}-{program.stem}"


@pytest.mark.parametrize("program", [*NEAREST, *FIXED], ids=name_of)
def test_program_passes_on_the_checkout(program, tmp_path):
    run(sys.executable, shutil.copy(program, tmp_path), cwd=tmp_path)


@pytest.mark.previous
@pytest.mark.parametrize("program", NEAREST, ids=name_of)
def test_nearest_correct_program_passes_on_the_previous_release(program, previous_python, tmp_path):
    run(previous_python, shutil.copy(program, tmp_path), cwd=tmp_path, python=previous_python)


@pytest.mark.previous
@pytest.mark.parametrize("program", FIXED, ids=name_of)
def test_fixed_program_fails_on_the_previous_release(program, previous_python, tmp_path):
    with pytest.raises(AssertionError) as failure:
        run(previous_python, shutil.copy(program, tmp_path), cwd=tmp_path, python=previous_python)
    assert not any(error in str(failure.value) for error in ("ImportError", "ModuleNotFoundError"))
