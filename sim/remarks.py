"""What is shown beside the verdict of a run: errors that were logged, and reasons to doubt a pass."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Iterator
from typing import TYPE_CHECKING, Any

from sim.program import app_of

if TYPE_CHECKING:
    from sim.machine.ambient import Logged
    from sim.node import SimNode

RECENT: deque[str] = deque(maxlen=100)  # of the worlds that ended last; the plugin for pytest takes them


def logged_lines(logged: Iterable[Logged]) -> list[str]:
    """Return one line for each different error of each node."""
    times: dict[tuple[str, str], list[int]] = {}
    for entry in logged:
        times.setdefault((entry.node, entry.error), []).append(entry.at)
    return [
        f"{at[0] / 1e9:8.3f} s  {node} logged an error{f', {len(at)} times' if len(at) > 1 else ''}: {error}"
        for (node, error), at in times.items()
    ]


class LostApps:
    """Finds the nodes that were restarted without the handlers and agents that the test had added to them."""

    def __init__(self) -> None:
        self._programs: dict[SimNode[Any], object] = {}
        self._earlier: dict[SimNode[Any], list[str]] = {}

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
