"""Checks that a seed gives the same run in two processes that differ in allocator and environment.

The second process runs another seed first, which also exposes state that a run leaves in the globals of a module. The
first event that differs is reported with the source lines that caused it. The nondeterminism is there or just before.
"""

import os
import pickle
import subprocess
import sys
import tempfile
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from gossamer.sim.base import hash_seed
from gossamer.sim.base.errors import NotSimulated, SimError
from gossamer.sim.scenario import find
from gossamer.sim.servers.transcript import Difference

FIRST_ENVIRONMENT = {"PYTHONMALLOC": "pymalloc", hash_seed.VARIABLE: str(hash_seed.FOR_CHILDREN)}
SECOND_ENVIRONMENT = {**FIRST_ENVIRONMENT, "PYTHONMALLOC": "malloc", "GOSSAMER_PADDING": "x" * 3001}
OTHER_HASH_SEED = {**FIRST_ENVIRONMENT, hash_seed.VARIABLE: str(hash_seed.FOR_CHILDREN ^ 1)}
TIMEOUT_S = 600.0
CONTEXT_LINES = 3  # lines shown before the first difference
PROGRAM = "import sys; from gossamer.sim.tools.determinism import main; main(*sys.argv[1:])"


@dataclass(frozen=True, slots=True)
class Comparison:
    """The result of ``check``. ``difference`` shows the first event that differs, and is empty if none does.

    If none does, ``by_hash_seed`` shows the same for a third process, which has another hash seed.
    """

    seed: int
    trace_hash: str
    events: int
    difference: str
    by_hash_seed: str = ""
    is_of_server: bool = False  # whether a ``Server`` has caused ``difference``

    @property
    def equal(self) -> bool:
        return not self.difference


def main(name: str, seed: str, file: str, earlier: str, what: str) -> None:
    """The entry point of a subprocess: run ``earlier`` if given, then ``seed``, and write the result to ``file``.

    ``what`` is "trace" for the whole trace, or "hash" for its hash only.
    """
    scenario = find(name)
    if earlier and not (what == "hash" and scenario.is_forked):  # no seed of such a swarm follows another
        scenario.run(int(earlier))
    if what == "hash":
        Path(file).write_bytes(pickle.dumps({"hash": scenario.run(int(seed)).trace_hash}))
        return
    recorder = _OriginRecorder()
    outcome = scenario.run(int(seed), keep_trace=True, recorder=recorder)
    ending = "" if outcome.error is None else f"{type(outcome.error).__name__}: {outcome.error}"
    left = outcome.broke.where if outcome.broke is not None and _leaves_the_world(outcome.error) else ""
    result = {"lines": outcome.lines, "origins": recorder.origins(), "hash": outcome.trace_hash, "end": ending}
    Path(file).write_bytes(pickle.dumps({**result, "left": left, "transcript": outcome.transcript}))


class _OriginRecorder:
    """Makes a world record the source lines that caused each event."""

    def attach(self, world: Any) -> None:
        self._trace = world.trace
        self._trace.keep_lines(origins=True)

    def origins(self) -> list[str]:
        origins: list[str] = self._trace.origins()
        return origins


def _leaves_the_world(error: BaseException | None) -> bool:
    while error is not None:
        if isinstance(error, NotSimulated):
            return True
        error = error.__cause__ or error.__context__
    return False


def check(name: str, seed: int) -> Comparison:
    """Run ``seed`` of the scenario ``name`` in two different processes, and compare the traces event by event."""
    find(name)
    with tempfile.TemporaryDirectory() as folder:
        one = _run_in_subprocess(name, seed, Path(folder) / "trace0", FIRST_ENVIRONMENT, earlier="")
        other = _run_in_subprocess(name, seed, Path(folder) / "trace1", SECOND_ENVIRONMENT, earlier=str(seed ^ 1))
        if difference := _difference(one, other):
            if one["transcript"] and other["transcript"]:
                cause = one["transcript"].difference_to(other["transcript"])
                if cause.is_of_server:
                    return Comparison(seed, one["hash"], len(one["lines"]), cause.text, is_of_server=True)
            return Comparison(seed, one["hash"], len(one["lines"]), difference)
        third = _run_in_subprocess(name, seed, Path(folder) / "trace2", OTHER_HASH_SEED, earlier="")
    return Comparison(seed, one["hash"], len(one["lines"]), "", _difference(one, third))


def difference_to(name: str, seed: int, trace_hash: str) -> Difference | None:
    """Check a seed that has just run in this process. Return the difference, if there is one.

    This needs only one more run if the hashes agree.
    """
    with tempfile.TemporaryDirectory() as folder:
        other = _run_in_subprocess(name, seed, Path(folder) / "hash", SECOND_ENVIRONMENT, str(seed ^ 1), "hash")
    if other["hash"] == trace_hash:
        return None
    compared = check(name, seed)
    if compared.by_hash_seed and hash_seed.CURRENT is None:
        return None  # no other process can have the random hash seed of this one
    text = compared.difference or "the runs differ only through state left in this process by earlier seeds"
    return Difference(text, compared.is_of_server)


def _run_in_subprocess(
    name: str, seed: int, file: Path, environment: dict[str, str], earlier: str, what: str = "trace"
) -> dict[str, Any]:
    done = subprocess.run(
        [sys.executable, "-c", PROGRAM, name, str(seed), str(file), earlier, what],
        env={**os.environ, "PYTHONPATH": os.pathsep.join(folder or "." for folder in sys.path), **environment},
        capture_output=True,
        text=True,
        timeout=TIMEOUT_S,
        check=False,
    )
    if done.returncode != 0:
        raise SimError(f"a process for seed {seed} failed: {done.stderr.strip()[-500:]}")
    result: dict[str, Any] = pickle.loads(file.read_bytes())
    return result


def _difference(one: dict[str, Any], other: dict[str, Any]) -> str:
    if one["left"]:
        return f"the run escaped the simulation, so it cannot be replayed: {one['end']} ({one['left']})"
    lines = one["lines"]
    others = other["lines"]
    if lines == others:
        if one["end"] == other["end"]:
            return ""
        return f"all events match, but the outcomes differ\none:   {one['end']}\nother: {other['end']}"
    at = next(n for n in range(max(len(lines), len(others))) if lines[n : n + 1] != others[n : n + 1])
    before = [f"        {line}" for line in lines[max(0, at - CONTEXT_LINES) : at]]
    sides = []
    for side, result in (("one:   ", one), ("other: ", other)):
        line = result["lines"][at] if at < len(result["lines"]) else "(nothing more)"
        sides.append(f"{side} {line}")
        if at < len(result["origins"]):
            sides.append(f"        by {result['origins'][at]}")
    return "\n".join([f"first difference at event {at}", *before, *sides])
