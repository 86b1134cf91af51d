"""Runs the frozen scripts of this folder, and compares what they print with what their release printed.

Each check yields a line for each thing that broke. ``changed.json`` excuses such lines word for word, so their form is
fixed, and they contain no temporary path.
"""

from __future__ import annotations

import json
import os
import re
import shutil
import signal
import subprocess
import sys
import tarfile
import tempfile
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from itertools import zip_longest
from pathlib import Path
from typing import Any

HERE = Path(__file__).resolve().parent
LIMIT_S = 900  # only what hangs takes that long
TEMPORARY = re.compile(re.escape(tempfile.gettempdir()) + r"/tmp[\w.]+")
TOKEN = re.compile(r"(?<=blob-[a-z2-7]{32}-)[a-z2-7]{16}")  # the random part of a reference


class Failed(Exception):
    """A script failed or hung. The text is its last line of errors."""


def run(*command: Any, cwd: Path, python: str = sys.executable, limit_s: int = LIMIT_S) -> str:
    """Return what it prints, with the gossamer that is installed for ``python``. Raises ``Failed``."""
    unset = ("GOSSAMER_", "OTEL_", "PYTHONDONTWRITEBYTECODE")
    environment = {name: value for name, value in os.environ.items() if not name.startswith(unset)}
    environment |= {"PYTHON": python, "NO_PROXY": "127.0.0.1", "no_proxy": "127.0.0.1", "PYTHONUTF8": "1"}
    environment["PATH"] = f"{Path(python).parent}:{environment['PATH']}"  # where its ``gossamer`` is
    pipes: dict[str, Any] = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as state:
        environment["XDG_STATE_HOME"] = state
        with subprocess.Popen(command, cwd=cwd, env=environment, start_new_session=True, text=True, **pipes) as process:
            try:
                output, errors = process.communicate(timeout=limit_s)
            except subprocess.TimeoutExpired:
                end_group(process)
                raise Failed(f"it did not end within {limit_s} s") from None
    sys.stderr.write(errors)  # pytest shows it if the test fails
    if process.returncode:
        last_line = (errors.strip() or "no word").splitlines()[-1]
        raise Failed(re.sub(r"…(/tmp\w+)+", "…", TEMPORARY.sub("…", last_line)))
    return output


def end_group(process: subprocess.Popen[str]) -> None:
    os.killpg(process.pid, signal.SIGTERM)  # a crew then stops its processes, which have groups of their own
    with suppress(subprocess.TimeoutExpired):
        process.communicate(timeout=20)
    with suppress(ProcessLookupError):
        os.killpg(process.pid, signal.SIGKILL)


@contextmanager
def copy_of(folder: str) -> Iterator[Path]:
    """Yield a temporary folder with the files of ``folder``, but without its archives."""
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as copy:
        for file in (HERE / folder).iterdir():
            if file.is_file() and file.suffix != ".gz":
                shutil.copy(file, copy)
        yield Path(copy)


def expected(folder: str) -> dict[str, Any]:
    return json.loads((HERE / folder / "expected.json").read_text(encoding="utf-8"))


def check_api(part: str) -> Iterator[str]:
    with copy_of("parts") as copy:
        try:
            yield from run(sys.executable, "read_api.py", HERE / "api.json", part, cwd=copy).splitlines()
        except Failed as failed:
            yield f"the API ({part}) cannot be read: {failed}"


def check_data(folder: str, kind: str) -> Iterator[str]:
    """``kind`` is the name of an archive, and after a "-" another way to open it."""
    with copy_of(folder) as copy:
        with tarfile.open(HERE / folder / f"{kind.partition('-')[0]}.tar.gz") as packed:
            packed.extractall(copy / "left", filter="data")
        try:
            output = run(sys.executable, copy / "open_data.py", kind, copy / "left", cwd=copy)
        except Failed as failed:
            yield f"{folder}/{kind} does not open: {failed}"
            return
    yield from differences(f"{folder}/{kind}", expected(folder)[kind], json.loads(output))


def check_program(name: str) -> Iterator[str]:
    with copy_of("programs") as copy:
        try:
            output = run("sh" if name.endswith(".sh") else sys.executable, name, cwd=copy)
        except Failed as failed:
            yield f"programs/{name} fails: {failed}"
            return
    lines = TOKEN.sub("TOKEN", output).splitlines()
    for number, (was, now) in enumerate(zip_longest(expected("programs")[name], lines), 1):
        yield from differences(f"programs/{name} prints in line {number}", was, now)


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


def excused() -> dict[str, str]:
    """The lines of intended changes, each with its reason."""
    return json.loads((HERE / "changed.json").read_text(encoding="utf-8"))


def assert_all_are_excused(lines: Iterable[str]) -> None:
    reasons = excused()
    broken = [line for line in lines if line not in reasons]
    assert not broken, "\n".join(broken)
