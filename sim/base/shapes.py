"""The shapes of a network partition: which nodes cannot reach which.

Source: the bridge and the ring of majorities are from Jepsen (Kingsbury). Islands of any size are from TigerBeetle's
VOPR and from FoundationDB.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from itertools import combinations
from random import Random
from typing import Any

RING_MIN = 4  # in a smaller ring all nodes are neighbours, so no link is blocked


@dataclass(frozen=True, slots=True)
class Shape:
    """The shape of a network partition. ``pairs`` are the directed links (sender, receiver) that are blocked."""

    text: str
    pairs: frozenset[tuple[str, str]]


def islands(*sides: Iterable[str]) -> Shape:
    """A partition in which no side reaches another. A node that is on no side reaches all nodes."""
    groups = [list(side) for side in sides]
    text = "|".join(",".join(group) for group in groups)
    return Shape(text, _between(groups))


def bridge(middle: Iterable[str], one: Iterable[str], other: Iterable[str]) -> Shape:
    """A partition in which ``one`` and ``other`` cannot reach each other, but both can reach ``middle``."""
    sides = islands(one, other)
    return Shape(f"{sides.text} over {','.join(middle)}", sides.pairs)


def ring(order: Sequence[str]) -> Shape:
    """A partition in which each node reaches only its nearest neighbours in ``order``, just enough for a majority.

    Every node sees a majority, and no two see the same one. Raises ``ValueError`` for fewer than 4 nodes.
    """
    count = len(order)
    if count < RING_MIN:
        raise ValueError(f"a ring of majorities needs at least {RING_MIN} nodes, got {count}")
    others_needed = count // 2  # with the node itself, that is a majority
    reach = (others_needed + 1) // 2  # neighbours in each direction
    apart = {(a, b) for a in range(count) for b in range(count) if reach < (a - b) % count < count - reach}
    return Shape(f"ring {'~'.join(order)}", frozenset((order[a], order[b]) for a, b in apart))


def _between(sides: Sequence[Sequence[str]]) -> frozenset[tuple[str, str]]:
    return frozenset(
        pair for one, other in combinations(sides, 2) for a in one for b in other for pair in ((a, b), (b, a))
    )


# -- shapes as the parameters of a planned fault -----------------------------------------------------------------------

SHAPES = ("halves", "isolate", "uneven", "bridge", "ring")
_NODES_MIN = {"bridge": 3, "uneven": 4, "ring": RING_MIN}  # the other shapes need two


def draw(rng: Random, names: Sequence[str]) -> tuple[Any, ...]:
    """Draw a partition of two or more nodes. Returns the kind of its shape, followed by lists of names."""
    count = len(names)
    shuffled = rng.sample(names, count)
    kind = rng.choice([shape for shape in SHAPES if count >= _NODES_MIN.get(shape, 2)])
    match kind:
        case "isolate":
            return (kind, shuffled[:1], shuffled[1:])
        case "uneven":  # two or three islands
            borders = sorted(rng.sample(range(1, count), rng.randrange(1, 3)))
            return (kind, *(shuffled[a:b] for a, b in zip([0, *borders], [*borders, count], strict=True)))
        case "bridge":
            return (kind, shuffled[:1], shuffled[1 : 1 + count // 2], shuffled[1 + count // 2 :])
        case "ring":
            return (kind, shuffled)
        case _:
            return (kind, shuffled[: count // 2], shuffled[count // 2 :])


def planned(parameters: Sequence[Any]) -> Shape:
    """Return the shape for a result of ``draw``. Raises ``ValueError`` if the parameters are invalid."""
    kind, *sides = parameters
    match kind:
        case "bridge" if len(sides) == 3:
            return bridge(*sides)
        case "ring" if len(sides) == 1:
            return ring(sides[0])
        case "halves" | "isolate" | "uneven" | "bridge":  # in a bridge with two sides, all other nodes are the middle
            return islands(*sides)
        case _:
            raise ValueError(f"invalid partition: {kind} with {len(sides)} sides")
