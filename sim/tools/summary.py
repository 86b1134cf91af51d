"""Summarises the runs of many seeds: failures by cause, log messages, and what never happened."""

from __future__ import annotations

from typing import Any

from mesh.core.diagnosis import counted
from sim.tools.swarm import Result


class Summary:
    """Add each result as it comes; ``lines`` and ``told`` say what they came to."""

    def __init__(self, name: str) -> None:
        self._name = name
        self._kinds: dict[str, list[Result]] = {}  # failures, by where they are
        self._logged: list[Result] = []
        self._marks: dict[str, int] = {}  # what was to happen sometimes: with how many seeds it did
        self._warnings: dict[str, str] = {}  # the first of each subject, which is the text before its comma
        self.seeds = self._checked = 0
        self._world_s = 0.0

    @property
    def broken(self) -> list[Result]:
        """Those that broke, by seed."""
        return sorted(each for alike in self._kinds.values() for each in alike)

    def add(self, result: Result) -> str:
        """What to say at once: a failure that is another one than those before. Else nothing."""
        self.seeds += 1
        self._checked += result.checked
        self._world_s += result.seconds
        if result.logged:
            self._logged.append(result)
        for line in result.warnings:
            self._warnings.setdefault(line.partition(",")[0], line)
        for mark, happened in result.marks:
            self._marks[mark] = self._marks.get(mark, 0) + happened
        if not result.broke:
            return ""
        alike = self._kinds.setdefault(result.where, [])
        alike.append(result)
        return f"{result.broke}\nseed: {result.seed}\nreplay: {result.replay}" if len(alike) == 1 else ""

    def lines(self, took_s: float) -> list[str]:
        """For people; the failures themselves were told by ``add``."""
        broken = len(self.broken)
        lines = [
            f"seed {first.seed} and {len(others)} more fail alike: {', '.join(str(each.seed) for each in others)}"
            for first, *others in self._kinds.values()
            if others
        ]
        seeds = counted(self.seeds, "seed", "seeds")
        rate = f"{self.seeds / took_s:.1f} a second, {self._world_s / took_s:.1f} times real time"
        lines.append(f"{seeds} in {took_s:.1f} s ({rate}), {broken} broke")
        if self._checked:
            lines.append(f"{self._checked} of them ran twice, to check determinism")
        lines += [f"{mark}: {f'with {count} of {seeds}' if count else 'never'}" for mark, count in self._marks.items()]
        if self._logged:
            first = self._logged[0]
            lines.append(f"nodes logged errors with {len(self._logged)} of them, for example with seed {first.seed}:")
            lines.append(f"  {first.logged}")
        return [*lines, *self._warnings.values()]

    def told(self, took_s: float, interrupted: bool) -> dict[str, Any]:
        """For programs."""
        return {
            "name": self._name, "seeds": self.seeds, "seconds": took_s, "simulated_s": self._world_s,
            "checked": self._checked, "interrupted": interrupted, "sometimes": self._marks,
            "logged": [{"seed": each.seed, "error": each.logged} for each in self._logged],
            "warnings": list(self._warnings.values()),
            "broken": [
                {"seed": each.seed, "broke": each.broke, "where": each.where, "replay": each.replay}
                for each in self.broken
            ],
        }  # fmt: skip
