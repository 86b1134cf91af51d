"""Runs ``helm`` on the chart."""

from __future__ import annotations

import json
import subprocess
import tempfile
from pathlib import Path
from typing import Any

import pytest

from tests.services import program

ROOT = Path(__file__).resolve().parents[2]
CHART = ROOT / "deploy/helm/gossamer"


class HelmFailed(Exception):
    pass


def helm(*arguments: object, **values: Any) -> str:
    """The output of ``helm ARGUMENTS CHART`` with these values. It sees no cluster but that of ``--kubeconfig``."""
    with tempfile.TemporaryDirectory() as home:
        command = [program("helm"), *map(str, arguments), str(CHART), "--values=-"]
        done = subprocess.run(
            command, input=json.dumps(values), env={"HOME": home}, capture_output=True, text=True, check=False
        )
    if done.returncode:
        raise HelmFailed(done.stdout + done.stderr)
    return done.stdout


def render(**values: Any) -> dict[str, Any]:
    """The objects of the release "shop", by their kind."""
    yaml = pytest.importorskip("yaml")
    return {each["kind"]: each for each in yaml.safe_load_all(helm("template", "shop", **values)) if each}
