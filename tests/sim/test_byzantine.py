"""Forged snapshots reach the checks of their receivers, and a node whose fault was removed works as before."""

from __future__ import annotations

from itertools import permutations
from random import Random
from typing import Any, get_args

import pytest

from gossamer.mesh.base.messages import BLOCK_DATA_BYTES
from gossamer.mesh.state.intake.authorization import Authorization
from gossamer.sim import World
from gossamer.sim.chaos.byzantine import AGAINST_RIGHTS, Manner, corrupt, swap
from tests.sim.scenarios.rights import invited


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


SIZES = pytest.mark.parametrize("size", [1, 4 * BLOCK_DATA_BYTES], ids=["in the offer", "in chunks"])


@SIZES
def test_the_rewritten_snapshot_of_a_writer_is_joined(world: World, size: int) -> None:
    honest, liar = world.spawn(2)
    honest.node.register("r").set(Random(1).randbytes(size))
    world.run_for(2.0)
    with corrupt(world, liar, "rewrite"):
        world.run_until(lambda: "rewritten" in honest.node.space().value, within=5.0)


@SIZES
@pytest.mark.parametrize("is_guarded", [True, False])
def test_only_the_check_of_its_sender_stops_a_smuggled_snapshot(monkeypatch, size: int, is_guarded: bool) -> None:
    if not is_guarded:
        monkeypatch.setattr(Authorization, "believes", lambda *_: True)
    with World(0) as world:
        honest, liar = invited(world, honest="writer", liar="reader")
        honest.node.register("r").set(Random(1).randbytes(size))
        world.run_for(2.0)
        with corrupt(world, liar, "overstep"):
            liar.node.counter("n").increment()
            honest.node.flag("f").enable()
            world.run_for(1.0)
            with corrupt(world, liar, "smuggle"):
                world.run_for(3.0)
        assert ("n" in honest.node.space().value) != is_guarded
