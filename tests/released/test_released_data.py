"""Data that nodes of a release left still opens (see README.md)."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from tests.released.checks import check_data, expected

pytestmark = pytest.mark.released


@pytest.mark.parametrize(("release", "kind", "was"), expected("data"))
def test_data_opens_whole(release: Path, kind: str, was: dict[str, Any], tmp_path: Path) -> None:
    check_data(release, kind, was, tmp_path)
