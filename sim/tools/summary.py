"""Summarises the runs of many seeds: failures by cause, log messages, and what never happened."""

from collections import Counter
from typing import Any

from gossamer.mesh.core.diagnosis import counted
from gossamer.sim.remarks import describe_effects
from gossamer.sim.sockets.dial_log import NEVER_REACHED
from gossamer.sim.tools.swarm import Result


class Summary:
    """Collects results as they arrive. ``lines`` and ``as_json`` return the totals."""

    def __init__(self, name: str, *, is_sweep: bool = False) -> None:
        self._name = name
        self._is_sweep = is_sweep  # a sweep has many runs of each seed
        self._failures: dict[str, list[Result]] = {}  # by error and source line
        self._logged: list[Result] = []  # the runs in which a node logged an error
        self._marks: dict[str, int] = {}  # for each ``world.sometimes``, the number of seeds with which it happened
        self._warnings: dict[str, str] = {}  # the first of each subject, which is the text before its comma
        self._warned: Counter[str] = Counter()  # the number of seeds, by subject
        self._faults: Counter[str] = Counter()  # the number of seeds with which each kind took effect
        self.runs = 0
        self.has_storm = False  # whether a storm has taken effect in any run
        self._seeds: set[int] = set()
        self._checked = 0  # seeds that ran twice
        self._simulated_s = 0.0

    @property
    def broken(self) -> list[Result]:
        """The failed runs, sorted by seed."""
        return sorted(result for alike in self._failures.values() for result in alike)

    def add(self, result: Result) -> str:
        """Count a result. Return its description if it is a new kind of failure, and otherwise an empty string."""
        self.runs += 1
        self.has_storm |= result.has_storm
        self._seeds.add(result.seed)
        self._checked += result.checked
        self._simulated_s += result.seconds
        if result.logged:
            self._logged.append(result)
        for line in result.warnings:
            subject, _, _ = line.partition(",")
            self._warnings.setdefault(subject, line)
            self._warned[subject] += 1
        self._faults.update(result.fault_kinds)
        for mark, happened in result.marks:
            self._marks[mark] = self._marks.get(mark, 0) + happened
        if not result.broke:
            return ""
        alike = self._failures.setdefault(result.where, [])
        alike.append(result)
        replay = f"\nreplay: {result.replay}" if result.replay else ""
        return f"{result.broke}\nseed: {result.seed}{replay}" if len(alike) == 1 else ""

    def lines(self, took_s: float) -> list[str]:
        """Return the summary as text, without the failures that ``add`` has described."""
        broken = len(self.broken)
        lines = [self._describe_alike(first, others) for first, *others in self._failures.values() if others]
        unit = "run" if self._is_sweep else "seed"
        seeds = counted(self.runs, unit, f"{unit}s")
        rate = f"{self.runs / took_s:.1f} a second, {self._simulated_s / took_s:.1f} times real time"
        lines.append(f"{seeds} in {took_s:.1f} s ({rate}), {broken} broke")
        if self._checked:
            lines.append(f"{self._checked} of them ran twice, to check determinism")
        lines.append(describe_effects(self._faults, unit))
        lines += [f"{mark}: {f'with {count} of {seeds}' if count else 'never'}" for mark, count in self._marks.items()]
        if self._logged:
            first = self._logged[0]
            lines.append(f"nodes logged errors with {len(self._logged)} of them, for example with seed {first.seed}:")
            lines.append(f"  {first.logged}")
        for subject, line in self._warnings.items():
            # Faults may keep a few seeds from reaching an address. A mistake in the test affects all of them.
            share = f" (with {self._warned[subject]} of {seeds})" if line.startswith(NEVER_REACHED) else ""
            lines.append(line + share)
        return lines

    def _describe_alike(self, first: Result, others: list[Result]) -> str:
        if self._is_sweep:
            return f"{len(others) + 1} runs fail alike: {first.replay or first.where}"
        return f"seed {first.seed} and {len(others)} more fail alike: {', '.join(str(other.seed) for other in others)}"

    def as_json(self, took_s: float, interrupted: bool) -> dict[str, Any]:
        return {
            "name": self._name,
            "seeds": len(self._seeds),
            "seconds": took_s,
            "simulated_s": self._simulated_s,
            "checked": self._checked,
            "interrupted": interrupted,
            "sometimes": self._marks,
            "faults": dict(self._faults.most_common()),
            "logged": [{"seed": result.seed, "error": result.logged} for result in self._logged],
            "warnings": list(self._warnings.values()),
            "broken": [
                {"seed": result.seed, "broke": result.broke, "where": result.where, "replay": result.replay}
                for result in self.broken
            ],
        }
