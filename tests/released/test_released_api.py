"""The names, commands and JSON keys of each release are still there (see README.md)."""

from __future__ import annotations

import json
import sys
from pathlib import Path

import pytest

from tests.released.checks import HERE, RELEASES, holds, run


@pytest.fixture(scope="module")
def broken(tmp_path_factory: pytest.TempPathFactory) -> dict[Path, list[str]]:
    """What is missing, by release."""
    files = [release / "api.json" for release in RELEASES]
    output = run(sys.executable, HERE / "read_api.py", *files, cwd=tmp_path_factory.mktemp("api"))
    return {Path(file).parent: lines for file, lines in json.loads(output).items()}


@pytest.mark.slow
@pytest.mark.parametrize("release", RELEASES, ids=lambda release: release.name)
def test_public_names_commands_and_json_keys_are_still_there(release: Path, broken: dict[Path, list[str]]) -> None:
    holds(release, broken[release])
