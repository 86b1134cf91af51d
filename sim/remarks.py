"""Formats the notes that accompany the result of a run: logged errors, and warnings about what was not tested."""

import os
import sqlite3
from collections import Counter, deque
from collections.abc import Iterable, Iterator
from typing import Any

from gossamer.sim.base.faults import Fault
from gossamer.sim.machine.ambient import Logged
from gossamer.sim.node import SimNode
from gossamer.sim.program import app_of

FILES_SHOWN_MAX = 5

RECENT: deque[str] = deque(maxlen=100)  # the remarks of the last worlds, which the pytest plugin shows
RECENT_FAULTS: deque[tuple[str, ...]] = deque(maxlen=100)  # the same for their faults
RECENT_FILES: dict[str, str] = {}  # what the machines of the last world had written: advice, by absolute path


def advice_on_files(error: BaseException) -> str:
    """Return advice for a test that may have failed because it looked for a machine's file after the world's end."""
    if isinstance(error, FileNotFoundError) and isinstance(error.filename, str):
        return RECENT_FILES.get(os.path.realpath(error.filename), "")
    if isinstance(error, sqlite3.OperationalError):  # it does not name its file
        return "\n".join([*RECENT_FILES.values()][:FILES_SHOWN_MAX])
    return ""


def kinds_in_effect(faults: Iterable[Fault]) -> tuple[str, ...]:
    """Return the kinds of those faults that took effect, sorted."""
    return tuple(sorted({fault.kind for fault in faults if fault.fired and not fault.muted}))


def describe_effects(seeds_by_kind: Counter[str], unit: str = "seed") -> str:
    """Return one line on the faults that took effect in many runs."""
    if not seeds_by_kind:
        return "no fault took effect"
    counts = ", ".join(f"{kind} {seeds}" for kind, seeds in seeds_by_kind.most_common())
    return f"faults that took effect, with the number of {unit}s: {counts}"


def logged_lines(logged: Iterable[Logged]) -> list[str]:
    """Return one line for each different error of each node."""
    times: dict[tuple[str, str], list[int]] = {}
    for entry in logged:
        one_line = " ".join(entry.error.split())  # the errors of PostgreSQL have several, with tabs
        times.setdefault((entry.node, one_line), []).append(entry.at)
    lines = []
    for (node, error), at in times.items():
        repeats = f", {len(at)} times" if len(at) > 1 else ""
        lines.append(f"{at[0] / 1e9:8.3f} s  {node} logged an error{repeats}: {error}")
    return lines


class LostApps:
    """Finds the nodes that were restarted without the handlers and agents that the test had added to them."""

    def __init__(self) -> None:
        self._programs: dict[SimNode[Any], object] = {}  # the newest program of each node
        self._earlier: dict[SimNode[Any], list[str]] = {}  # the agents or handlers that an earlier program had

    def on_boot(self, node: SimNode[Any]) -> None:
        if parts := app_of(self._programs.get(node)):
            self._earlier[node] = parts
        self._programs[node] = node.node

    def warnings(self) -> Iterator[str]:
        for node, parts in self._earlier.items():
            if node.is_member and not app_of(self._programs[node]):
                yield (
                    f"{node.name} was restarted without its app ({', '.join(parts)}), so its recovery was not tested: "
                    "set the app up in world.host(name, main) or spawn(program=…), which run at each start"
                )
