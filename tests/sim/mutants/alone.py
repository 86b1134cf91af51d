"""Which checker catches what nobody else does: ``python -m tests.sim.mutants.alone`` prints a table.

Each checker has a mutant that it is there for, which is hunted twice: as it is, and with the checker switched off. If
it lives then, the checker catches what all others let pass; if not, the table says what catches it instead. Exit code
1: a checker does not catch its mutant at all.
"""

from __future__ import annotations

import logging
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from typing import Any
from unittest.mock import patch

from gossamer.sim import convergence
from gossamer.sim.checkers import bounds
from gossamer.sim.checkers.causality import Causality
from gossamer.sim.checkers.counting import Tally
from gossamer.sim.checkers.delivery import Delivered
from gossamer.sim.checkers.losses import Losses
from gossamer.sim.checkers.overlay import Connected
from gossamer.sim.checkers.steps import Steps
from gossamer.sim.checkers.winners import Winners
from gossamer.sim.convergence import converged
from tests.sim.checkers.calls import CallChecker
from tests.sim.checkers.messages import DurableMessages, TopicReader
from tests.sim.mutants import MUTANTS

Off = tuple[Any, str, Any]  # where a checker is looked up, its name there, and what stands in for it


def _nothing(*args: Any, **options: Any) -> None:
    """Holds, whatever is there."""


def _only_new(self: Any, node: str, epoch: int, here: frozenset[str], *excused: Any) -> list[str]:
    _, before = self._shown.get(node, (0, frozenset()))
    self._shown[node] = epoch, here
    return sorted(here - before)


def _rounds(world: Any, rounds: int, links_within: float = 40.0) -> float:
    return float(world.run_until(converged, within=200.0))


# checker: (the mutant it is there for, what switches it off)
CHECKERS: dict[str, tuple[str, tuple[Off | str, ...]]] = {
    "equal clocks, equal digests": (
        "removal-ignores-what-it-saw", ((convergence, "_compare", _nothing), "check_clocks"),
    ),
    "equal clocks, equal values": ("tie-by-arrival", ("check_values",)),
    "equal digests at the steps": ("clock-runs-ahead-of-its-state", ((Steps, "_changed", _nothing),)),
    "causal order": ("causal-check-off", ((Causality, "read", _only_new),)),
    "winner sanity": ("last-writer-by-stamp-alone", ((Winners, "demand", _nothing),)),
    "counters exact": ("increments-written-twice", ((Tally, "demand", _nothing),)),
    "delivery: how long": ("nothing-is-pushed", ((Delivered, "demand", _nothing),)),
    "nothing acknowledged is lost": ("stuck-writes-not-named", ((Delivered, "demand", _nothing),)),
    "losses are told": ("damage-in-silence", ((Losses, "demand", _nothing),)),
    "rights": ("rights-spent-twice", ("check_rights",)),
    "stable cut": ("who-counts-is-forgotten", ("check_floors",)),
    "nothing waits": ("asks-never-settle", ((bounds, "check_quiet", _nothing), "check_quiet")),
    "messages a write": ("everybody-is-probed-all-the-time", ("check_messages",)),
    "links": ("evicted-links-stay-listed", ((Connected, "explain", lambda self, world: ""),)),
    "rounds": ("repair-takes-its-time", (("demand_rounds", _rounds),)),
    "calls": ("not-sealed-at-all", ((CallChecker, "_hand_on", lambda self, node, hand_on, *what: hand_on(*what)),)),
    "topics": ("losses-counted-twice", ((TopicReader, "check", _nothing),)),
    "letters": (
        "window-not-kept", ((DurableMessages, "check", _nothing), (DurableMessages, "_demand_order", _nothing)),
    ),
}  # type: ignore[dict-item, unused-ignore]  # fmt: skip


@contextmanager
def off(switches: tuple[Any, ...]) -> Iterator[None]:
    """Switch a checker off wherever a story or the workload looks it up."""
    with ExitStack() as stack:
        for each in switches:
            if len(each) == 3 and not isinstance(each, str):
                stack.enter_context(patch.object(*each))
                continue
            name, instead = (each, _nothing) if isinstance(each, str) else each
            for module in [held for key, held in list(sys.modules.items()) if key.startswith("gossamer.sim.")]:
                if name in vars(module):
                    stack.enter_context(patch.object(module, name, instead))
        yield


def main(names: list[str]) -> int:
    """Hunt the mutants of these checkers (none: of all) with and without them; how many checkers catch nothing."""
    logging.disable(logging.CRITICAL)
    blind = 0
    for name in names or CHECKERS:
        wanted, switches = CHECKERS[name]
        each = MUTANTS[wanted]
        _, outcome = each.hunt()
        if outcome is None:
            blind += 1
            print(f"| {name} | {wanted} | **not caught** | |", flush=True)
            continue
        with off(switches):
            seeds, other = each.hunt_any()
        instead = "nobody" if other is None else f"{type(other.error).__name__}: {str(other.error)[:60]}"
        print(f"| {name} | {wanted} | {each.story} --seed {outcome.seed} | {instead} ({seeds} seeds) |", flush=True)
    return blind


if __name__ == "__main__":
    sys.exit(bool(main(sys.argv[1:])))
