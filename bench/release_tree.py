"""Unpacks the source of an earlier release, for the benches that compare the checkout with it."""

import subprocess
import sys
import tarfile
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from io import BytesIO
from pathlib import Path

from bench.table import show

ROOT = Path(__file__).parents[1]
RELEASE = "2f9621c4b"  # the commit of the previous release
VERSION = "0.9"


@contextmanager
def source_of(release: str, bench: str) -> Iterator[Path]:
    """Yield a folder with the files of that commit. If the checkout lacks it, report that and exit."""
    archive = subprocess.run(["git", "archive", release], cwd=ROOT, capture_output=True, check=False)
    if archive.returncode:
        show(bench, [], [f"not run: it needs a checkout that has the commit {release}"])
        sys.exit()
    with tempfile.TemporaryDirectory() as tree, tarfile.open(fileobj=BytesIO(archive.stdout)) as files:
        files.extractall(tree, filter="data")
        yield Path(tree)
