"""Room that is divided: whoever fills his share and never empties it leaves something for all others."""

from __future__ import annotations

from collections import Counter

from hypothesis import given
from hypothesis import strategies as st

from gossamer.mesh.messaging.content.shares import Shares
from gossamer.transport.identity import NodeId

MAX, LEAST = 1 << 20, 1 << 13


def node(number: int) -> NodeId:
    return NodeId(number.to_bytes(32, "big"))


@given(st.lists(st.tuples(st.integers(0, 300), st.integers(1, MAX), st.booleans()), max_size=300))
def test_one_has_half_and_everybody_something(steps: list[tuple[int, int, bool]]) -> None:
    shares, held = Shares(MAX, LEAST), Counter[int]()
    for who, size, gives in steps:
        if gives:
            size = min(size, held[who])
            shares.take(node(who), -size)
            held[who] -= size
        else:
            others = sum(held.values()) - held[who]
            is_fair = held[who] + size <= max(LEAST, (MAX - others) // 2)
            assert shares.has_space(node(who), size) == is_fair
            if is_fair:
                shares.take(node(who), size)
                held[who] += size
        assert shares.size == sum(held.values()) <= MAX + LEAST * len(held)
        assert shares.of(node(who)) == held[who] <= MAX // 2
