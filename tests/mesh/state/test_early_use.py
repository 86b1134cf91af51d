"""Exports, restores and defaults on a node that has not got the space yet."""

from __future__ import annotations

from dataclasses import dataclass

import pytest

from gossamer import SpaceNotReady
from gossamer.sim import World
from gossamer.sim.convergence import everybody_sees_everybody


@dataclass
class Card:
    title: str


def test_a_partial_space_is_exported_and_restored_only_once_it_is_fetched() -> None:
    with World(0) as world:
        first, second = world.spawn(2)
        world.run_until(everybody_sees_everybody)
        original = first.node.space("shop", replicas=1)
        original.counter("sold").increment(3)
        world.run_for(3.0)
        backup = original.export()
        copy = second.node.space("shop", replicas=1)
        for call in (copy.export, lambda: copy.restore(backup)):
            with pytest.raises(SpaceNotReady, match=r"space\.ready\(\)"):
                call()
        world.run_in(second, copy.ready())
        copy.restore(backup)
        assert copy.export() == backup


def test_an_export_warns_once_before_the_node_has_joined(caplog: pytest.LogCaptureFixture) -> None:
    with World(0) as world:
        [first] = world.spawn(1)
        first.node.space().export()
        [second] = world.spawn(1)
        world.run_for(15.0)
        second.node.space().export()
        assert "has not joined" not in caplog.text
        second.kill()
        second.restart()
        space = second.node.space()
        space.restore(space.export())
        assert caplog.text.count("has not joined") == 1


def test_a_reader_skips_defaults(caplog: pytest.LogCaptureFixture) -> None:
    with World(0) as world, caplog.at_level("INFO", "gossamer"):
        [reader] = world.spawn(names=["ann"], invite=world.invite("ann", "reader"))
        space = reader.node.space()
        space.defaults({"tax": 19})
        space.table("cards", Card).defaults({"welcome": Card("Hello")})
        assert space.value == {}
        assert caplog.text.count("defaults are skipped") == 2
