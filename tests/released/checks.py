"""What the tests of releases share: they run a script, and compare what it prints with what the release printed."""

from __future__ import annotations

import json
import os
import re
import shutil
import signal
import subprocess
import sys
import tarfile
from collections.abc import Iterator
from contextlib import suppress
from importlib.util import find_spec
from itertools import zip_longest
from pathlib import Path
from typing import Any

import pytest

HERE = Path(__file__).resolve().parent
RELEASES = sorted(each.parent for each in HERE.glob("*/api.json"))
LIMIT_S = 240  # only what hangs takes that long
# The optional module that a program or a set of data needs, by the beginning of its id.
NEEDS = {
    r".*-a2a": "a2a",
    r".*-mcp": "mcp",
    r".*-yjs": "pycrdt",
    r"0\.7-(backup|vault)": "pyrage",
    r"0\.7-cluster": "distributed",
}


def expected(folder: str) -> list[Any]:
    """A parameter for each entry of that folder's ``expected.json``, in each release."""
    parameters = []
    for release in RELEASES:
        for name, output in json.loads((release / folder / "expected.json").read_text(encoding="utf-8")).items():
            id = f"{release.name}-{name}"
            missing = [module for start, module in NEEDS.items() if re.match(start, id) and not find_spec(module)]
            marks = [pytest.mark.skip(f"{module} is not installed") for module in missing]
            parameters.append(pytest.param(release, name, output, id=id, marks=marks))
    return parameters


def run(*command: Any, cwd: Path, python: str = sys.executable) -> str:
    """What it prints, with the gossamer that is installed for ``python``. Fails the test if it fails."""
    environment = {name: value for name, value in os.environ.items() if not name.startswith(("GOSSAMER_", "OTEL_"))}
    environment |= {"PYTHON": python, "XDG_STATE_HOME": str(cwd)}
    environment |= {"NO_PROXY": "127.0.0.1", "no_proxy": "127.0.0.1", "PYTHONUTF8": "1"}
    environment["PATH"] = f"{Path(python).parent}:{environment['PATH']}"  # where its ``gossamer`` is
    pipes: dict[str, Any] = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
    with subprocess.Popen(command, cwd=cwd, env=environment, start_new_session=True, text=True, **pipes) as process:
        try:
            output, errors = process.communicate(timeout=LIMIT_S)
        except subprocess.TimeoutExpired:
            os.killpg(process.pid, signal.SIGTERM)  # a crew then stops its processes, which have groups of their own
            with suppress(subprocess.TimeoutExpired):
                process.communicate(timeout=20)
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            pytest.fail(f"it did not end within {LIMIT_S} s")
    assert process.returncode == 0, errors[-3000:]
    return output


def as_text(value: Any) -> str:
    """The order of keys is no promise: pycrdt returns those of a map in a random one."""
    return json.dumps(value, ensure_ascii=False, sort_keys=True)


def differences(where: str, was: Any, now: Any) -> Iterator[str]:
    """Each place below ``where`` at which the two differ."""
    if isinstance(was, dict) and isinstance(now, dict):
        for key in {**was, **now}:
            yield from differences(f"{where}: {key}", was.get(key, "nothing"), now.get(key, "nothing"))
    elif (before := as_text(was)) != (after := as_text(now)):
        same = next((at for at, pair in enumerate(zip(before, after, strict=False)) if pair[0] != pair[1]), 0)
        start = max(0, same - 20)  # of a long value, only the part that differs
        more = "…" if start else ""
        yield f"{where}: {more}{after[start:][:100]} (was {more}{before[start:][:100]})"


def holds(release: Path, broken: list[str]) -> None:
    """What the release did wrong is no promise."""
    corrected = json.loads((release / "corrected.json").read_text(encoding="utf-8"))
    broken = [line for line in broken if line not in corrected]
    assert not broken, "\n".join(broken)


def check_program(release: Path, name: str, was: list[str], folder: Path) -> None:
    """Run a copy of the program in ``folder``."""
    shutil.copytree(release / "programs", folder / "programs")
    output = run("sh" if name.endswith(".sh") else sys.executable, name, cwd=folder / "programs")
    lines = enumerate(zip_longest(was, output.splitlines()), 1)
    where = f"programs/{name} prints in line"
    holds(release, [each for number, pair in lines for each in differences(f"{where} {number}", *pair)])


def check_data(release: Path, kind: str, was: dict[str, Any], folder: Path) -> None:
    """Open a copy of the data in ``folder``. ``kind`` is the name of an archive, and after a "-" a way to open it."""
    with tarfile.open(release / "data" / f"{kind.partition('-')[0]}.tar.gz") as packed:
        packed.extractall(folder / kind, filter="data")
    output = run(sys.executable, release / "parts" / "open_data.py", kind, folder / kind, cwd=folder)
    holds(release, [*differences(f"data/{kind}", was, json.loads(output))])
