"""Every target on honest bytes, on bent ones, and on what was found; and the fuzzer itself, for a moment."""

from __future__ import annotations

import importlib.util
import os
import random
import subprocess
import sys
from functools import cache
from pathlib import Path

import pytest
from hypothesis import HealthCheck, example, given, settings
from hypothesis import strategies as st

from gossamer.crdt import CrdtError
from gossamer.crdt.core.causal import Needs
from gossamer.crdt.sequence.edits import Erase
from gossamer.crdt.types.add_wins_set import Put
from gossamer.crdt.types.map import Delete
from tests.fuzz.mutants import bent
from tests.fuzz.targets import TARGETS

ROOT = Path(__file__).parents[2]
PROFILE = settings(deadline=None, suppress_health_check=[HealthCheck.too_slow, HealthCheck.data_too_large])


@pytest.mark.slow
@pytest.mark.parametrize("name", sorted(TARGETS))
def test_honest_bytes_pass(name: str) -> None:
    for each in honest(name):
        TARGETS[name].run(each)


@pytest.mark.parametrize("name", sorted(TARGETS))
@settings(PROFILE, max_examples=30)
@given(seed=st.integers(0, 1 << 32))
def test_parsers_survive_mutated_input(name: str, seed: int) -> None:
    bend(name, seed)


@pytest.mark.parametrize(("name", "seed"), [("change", 131), ("change", 5744), ("items", 310), ("items", 1678)])
def test_what_was_found_stays_mended(name: str, seed: int) -> None:
    """Writes into what was forgotten with its list; a purge that denies what its author had seen hanging there."""
    bend(name, seed)


@pytest.mark.soak
@pytest.mark.timeout(1200)
@pytest.mark.parametrize("name", sorted(TARGETS))
def test_parsers_survive_thousands_of_mutated_inputs(name: str) -> None:
    for seed in range(3000):
        bend(name, seed)


@settings(PROFILE, max_examples=30)
@given(raw=st.binary(max_size=300))
@example(b"")
def test_noise_ends_well(raw: bytes) -> None:
    for target in TARGETS.values():
        target.run(raw)


@cache
def honest(name: str) -> list[bytes]:
    return TARGETS[name].seeds()


def bend(name: str, seed: int) -> None:
    rng = random.Random(seed)
    TARGETS[name].run(bent(rng.choice(honest(name)), rng))


LEFT_OUT = ((Needs, "see", 5), (Erase, "check", 58), (Put, "check", 423), (Delete, "check", 5))


@pytest.mark.parametrize(
    ("owner", "name", "first"), LEFT_OUT, ids=[f"{owner.__name__}.{name}" for owner, name, _ in LEFT_OUT]
)
def test_a_check_that_is_left_out_is_found(owner: type, name: str, first: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """The harness itself: without one of the checks of what changes say, bent bytes break a promise. The seed that is
    known to do it comes first."""
    monkeypatch.setattr(owner, name, lambda *_: None)
    with pytest.raises((AssertionError, LookupError, ValueError, TypeError, CrdtError)):
        for seed in (first, *range(1000)):
            bend("change", seed)


@pytest.mark.skipif(importlib.util.find_spec("atheris") is None, reason="atheris is not installed (extra `fuzz`)")
@pytest.mark.slow
@pytest.mark.timeout(600)  # instrumenting the code takes minutes on a busy machine
def test_atheris_runs(tmp_path: Path) -> None:
    """A bounded run of it; `make fuzz` runs all of them for longer."""
    command = [sys.executable, "-m", "tests.fuzz", "message", "--runs", "300", "--corpus", str(tmp_path)]
    done = subprocess.run(
        command, cwd=ROOT, env={**os.environ, "PYTHONPATH": str(ROOT)}, capture_output=True, text=True,
        timeout=500, check=False,
    )  # fmt: skip
    assert done.returncode == 0, done.stdout + done.stderr
    assert "nothing found" in done.stdout
    ran = [int(line.split()[1]) for line in done.stderr.splitlines() if "number_of_executed_units" in line]
    assert ran and ran[0] >= 300, "it did not begin"
