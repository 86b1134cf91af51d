"""Programs that were written for a release still work (see README.md)."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.released.checks import check_program, expected

pytestmark = pytest.mark.released


@pytest.mark.parametrize(("release", "name", "was"), expected("programs"))
def test_programs_print_what_they_printed(release: Path, name: str, was: list[str], tmp_path: Path) -> None:
    check_program(release, name, was, tmp_path)
