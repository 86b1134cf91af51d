"""Hypothesis strategies for schedules of faults, so that Hypothesis can shrink a failing one.

Schedules shrink towards fewer, earlier, shorter and milder faults. ``Nemesis(world, schedule).run(seconds)`` injects
one. This module needs the package ``hypothesis``.
"""

from collections.abc import Callable, Sequence
from itertools import permutations, product
from typing import Any

from hypothesis import strategies as st

from gossamer.sim.base import shapes
from gossamer.sim.base.plan import Planned
from gossamer.sim.chaos.crash_points import POINTS
from gossamer.sim.chaos.draws import CLASSES, OF_CONNECTIONS, PERMANENT
from gossamer.transport.base import MILLISECOND

Parameters = Callable[[list[str]], st.SearchStrategy[tuple[Any, ...]]]

KINDS = tuple(kind for kind in CLASSES if kind not in (*PERMANENT, "point", "sigterm", *OF_CONNECTIONS))
LENGTHS_MS = (100, 500, 2_000, 5_000)  # how long a fault lasts; the first is the simplest


def schedules(
    nodes: Sequence[str], seconds: float = 10.0, *, kinds: Sequence[str] = KINDS, faults_max: int = 5
) -> st.SearchStrategy[list[Planned]]:
    """A Hypothesis strategy for lists of up to ``faults_max`` faults among ``nodes``, starting within ``seconds``.

    ``kinds`` may also include "wipe" (a lost disk), "death" (a permanent crash), "point" (a crash at a named crash
    point), "sigterm" (a deploy), and "reset" and "stall" (of connections).
    """
    names = list(nodes)
    unknown = [kind for kind in kinds if kind not in CLASSES]
    if unknown or len(names) < 2:
        raise ValueError(f"no such faults: {unknown}" if unknown else "faults require at least two nodes")
    return st.lists(
        st.sampled_from(kinds).flatmap(lambda kind: _fault(kind, names, round(seconds * 1000))), max_size=faults_max
    ).map(_named)


def _fault(kind: str, names: list[str], within_ms: int) -> st.SearchStrategy[Planned]:
    return st.builds(
        lambda begin, length, parameters: Planned(begin * MILLISECOND, length * MILLISECOND, kind, parameters),
        st.integers(0, within_ms),
        st.sampled_from(LENGTHS_MS),
        _PARAMETERS.get(kind, _one_node)(names),
    )


def _named(faults: list[Planned]) -> list[Planned]:
    """Give each fault a unique name, so that it has its own random stream."""
    counts: dict[str, int] = {}
    named = []
    for fault in sorted(faults, key=lambda fault: (fault.begin, fault.kind)):
        counts[fault.kind] = counts.get(fault.kind, 0) + 1
        named.append(
            Planned(fault.begin, fault.length, fault.kind, fault.parameters, f"{fault.kind}.{counts[fault.kind]}")
        )
    return named


def _one_node(names: list[str]) -> st.SearchStrategy[tuple[Any, ...]]:
    return st.tuples(st.sampled_from(names))


def _two_nodes(names: list[str]) -> st.SearchStrategy[tuple[Any, ...]]:
    return st.sampled_from(list(permutations(names, 2)))


def _partition(names: list[str]) -> st.SearchStrategy[tuple[Any, ...]]:
    def cut(shuffled: list[str], at: int) -> tuple[Any, ...]:
        return ("isolate" if at == 1 else "uneven", shuffled[:at], shuffled[at:])

    strategies = [st.builds(cut, st.permutations(names), st.integers(1, max(1, len(names) // 2)))]
    if len(names) >= 3:
        strategies.append(
            st.permutations(names).map(lambda shuffled: ("bridge", shuffled[:1], shuffled[1:2], shuffled[2:]))
        )
    if len(names) >= shapes.RING_MIN:
        strategies.append(st.permutations(names).map(lambda shuffled: ("ring", shuffled)))
    return st.one_of(strategies)


def _sides(names: list[str]) -> st.SearchStrategy[tuple[Any, ...]]:
    return st.builds(
        lambda shuffled, at: (shuffled[:1], shuffled[1:2]) if at == 0 else (shuffled[:at], shuffled[at:]),
        st.permutations(names),
        st.integers(0, len(names) - 1),
    )


def _node_and(*values: Sequence[Any]) -> Parameters:
    return lambda names: _values(names, *values)(names)


def _values(*values: Sequence[Any]) -> Parameters:
    """Choose all values in one draw. Hypothesis removes at most five draws at a time, so a fault must need no more."""
    return lambda names: st.sampled_from(list(product(*values)))


_PARAMETERS: dict[str, Parameters] = {  # the mildest value first
    "partition": _partition,
    "one_way": _sides,
    "flapping": lambda names: st.tuples(_two_nodes(names), _values((0.3, 1.5), (1.5, 0.3))(names)).map(
        lambda two: two[0] + two[1]
    ),
    "clog": _two_nodes,
    "reset": _two_nodes,
    "stall": _two_nodes,
    "swizzle": _values(),
    "loss": _values((0.02, 0.1, 0.3), (0.0, 0.75)),
    "duplicates": _values((0.1, 0.5)),
    "latency": _values((0.03, 0.1, 0.3), (0.0, 2.0)),
    "bandwidth": _values((20_000, 2_000), (64_000, 4_000)),
    "point": _node_and(sorted(POINTS)),
    "stutter": _node_and((0.05, 0.4), (1.5, 0.5)),
    "busy": _node_and((0.0003, 0.003)),
    "skew": _node_and((30.0, -1.0, -86400.0, 3e7)),
    "strobe": _node_and((1.0, -86400.0, 3e7), (0.5, 0.02)),
    "drift": _node_and((500, -500, 200_000, -200_000)),
    "slow_disk": _node_and((0.02, 0.5)),
    "failing_disk": _node_and((0.3, 1.0)),
}
