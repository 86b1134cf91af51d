"""The names, commands and JSON keys of each release are still there (see README.md)."""

from __future__ import annotations

import json
import shutil
import sys
from pathlib import Path

import pytest

from tests.released.checks import HERE, RELEASES, holds, run

pytestmark = pytest.mark.released

EARLY, LATER = RELEASES[:2], RELEASES[2:]  # from 0.3 on, a release has its own ``read_api.py``
PARTS = [
    (release, part)
    for release in LATER
    for part in json.loads((release / "api.json").read_text(encoding="utf-8"))
    if part in ("names", "secret", "invited", "config")
]


@pytest.fixture(scope="module")
def broken(tmp_path_factory: pytest.TempPathFactory) -> dict[Path, list[str]]:
    """What is missing, by release."""
    files = [release / "api.json" for release in EARLY]
    output = run(sys.executable, HERE / "read_api.py", *files, cwd=tmp_path_factory.mktemp("api"))
    return {Path(file).parent: lines for file, lines in json.loads(output).items()}


@pytest.mark.parametrize("release", EARLY, ids=lambda release: release.name)
def test_public_names_commands_and_json_keys_are_still_there(release: Path, broken: dict[Path, list[str]]) -> None:
    holds(release, broken[release])


@pytest.mark.parametrize(("release", "part"), PARTS, ids=lambda each: getattr(each, "name", each))
def test_names_commands_routes_and_metrics_are_still_there(release: Path, part: str, tmp_path: Path) -> None:
    for folder in ("parts", "programs"):
        shutil.copytree(release / folder, tmp_path / folder)
    holds(
        release,
        run(sys.executable, tmp_path / "parts/read_api.py", release / "api.json", part, cwd=tmp_path).splitlines(),
    )
