"""Prints the figures of a bench with their targets: as a table for people, or as JSON for programs."""

import json
import statistics
import sys
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import asdict, dataclass, field


@dataclass(frozen=True, slots=True)
class Line:
    """One figure: the median of its rounds. ``beside`` has the figures of the references in the same run.

    ``at_least`` and ``at_most`` are absolute targets. ``times`` has the lowest acceptable ratio to each reference.
    """

    what: str
    rounds: Sequence[float]
    unit: str  # such as "/s", "ms" or "MB"; higher is better only if it ends in "/s"
    at_least: float | None = None
    at_most: float | None = None
    beside: Mapping[str, float] = field(default_factory=dict)
    times: Mapping[str, float] = field(default_factory=dict)
    note: str = ""

    @property
    def seen(self) -> float:
        return statistics.median(self.rounds)

    @property
    def ratios(self) -> dict[str, float]:
        """The ratio to each reference. Above 1, this figure is the better one."""
        if self.unit.endswith("/s"):
            return {who: self.seen / value for who, value in self.beside.items() if value}
        return {who: value / self.seen for who, value in self.beside.items() if self.seen}

    @property
    def target(self) -> str:
        bounds = ((">=", self.at_least), ("<=", self.at_most))
        wanted = [f"{sign} {_text(bound, self.unit)}" for sign, bound in bounds if bound is not None]
        return ", ".join([*wanted, *(f"{times:.3g}x {who}" for who, times in self.times.items())])

    @property
    def verdict(self) -> str:
        """Either "met" or "missed". It is empty if there is no target, or if its reference did not run."""
        held = [self.ratios[who] >= times for who, times in self.times.items() if who in self.ratios]
        if self.at_least is not None:
            held.append(self.seen >= self.at_least)
        if self.at_most is not None:
            held.append(self.seen <= self.at_most)
        if not held:
            return ""
        return "met" if all(held) else "missed"


def show(bench: str, lines: Iterable[Line], notes: Iterable[str] = ()) -> None:
    """Print the figures: as lines of JSON if the command line has ``--json``, else as a table."""
    if "--json" in sys.argv:
        for line in lines:
            record = {"bench": bench, **asdict(line), "seen": line.seen, "ratios": line.ratios, "verdict": line.verdict}
            print(json.dumps(record), flush=True)
        return
    rows = [("", "seen", "target", "", "beside")]
    remarks = {}
    for line in lines:
        ratios = line.ratios
        beside = "   ".join(
            f"{name} {_text(value, line.unit)}" + (f" ({ratios[name]:.2g}x)" if name in ratios else "")
            for name, value in line.beside.items()
        )
        if line.note:
            remarks[len(rows)] = line.note
        rows.append((line.what, _text(line.seen, line.unit), line.target, line.verdict, beside))
    widths = [max(len(row[at]) for row in rows) for at in range(4)]
    for number, (what, *cells, beside) in enumerate(rows):
        middle = "  ".join(f"{cell:>{width}}" for cell, width in zip(cells, widths[1:], strict=True))
        print(f"{what:<{widths[0]}}  {middle}  {beside}".rstrip())
        if number in remarks:
            print(f"      {remarks[number]}")
    for note in notes:
        print(f"  {note}")
    sys.stdout.flush()


def _text(value: float, unit: str) -> str:
    number = f"{value:,.0f}" if abs(value) >= 100 or value == int(value) else f"{value:.2f}"
    return f"{number}{unit if unit.startswith('/') or unit == 'x' else ' ' + unit}".rstrip()


def p99(took: list[float]) -> float:
    return statistics.quantiles(took, n=100)[98]
