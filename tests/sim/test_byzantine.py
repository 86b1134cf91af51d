"""A node whose fault was removed works as before."""

from __future__ import annotations

from itertools import permutations
from typing import Any, get_args

import pytest

from sim import World
from sim.chaos.byzantine import AGAINST_RIGHTS, Manner, corrupt, swap


class WithMethod:
    def answer(self) -> list[int]:
        return []


class WithAttribute:
    def __init__(self) -> None:
        self.answer = list


class WithSlot:
    __slots__ = ("answer",)

    def __init__(self) -> None:
        self.answer = list


@pytest.mark.parametrize("kind", [WithMethod, WithAttribute, WithSlot])
def test_swaps_are_undone_in_any_order(kind: Any) -> None:
    for order in permutations(range(3)):
        owner, undo = kind(), {}
        for number in range(3):
            undo[number] = swap(owner, "answer", lambda below=owner.answer, number=number: [*below(), number])
        for number in order:
            undo.pop(number)()
            assert owner.answer() == list(undo)


@pytest.mark.parametrize("manner", get_args(Manner))
def test_a_node_that_is_honest_again_serves_a_new_member(manner: Manner) -> None:
    """``byzantine-relay`` broke with most seeds: removing the fault deleted the function that reads stored frames."""
    with World(0, invited=manner in AGAINST_RIGHTS) as world:
        (liar,) = world.spawn(1)
        liar.node.counter("n").increment()
        world.run_for(1.0)
        fault = corrupt(world, liar, manner)
        fault.asked = False
        fault.remove()
        (new,) = world.spawn(1)
        world.run_until(lambda: new.node.counter("n").value == 1, within=10.0)
