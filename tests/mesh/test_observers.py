"""``node.observe``: what a program attaches for its metrics is removable, and a mistake in it harms nothing."""

from __future__ import annotations

import json
from typing import Any

import pytest

from gossamer import Fact, MemberUp
from gossamer.sim.world import World


def test_an_observer_that_raises_is_logged_and_the_node_goes_on(caplog: pytest.LogCaptureFixture) -> None:
    with World(seed=5) as world:
        a, b = world.spawn(2)
        seen: list[Fact] = []

        def broken(fact: Fact) -> None:
            raise RuntimeError("a mistake in the program's own metrics")

        def once(fact: Fact) -> None:
            seen.append(fact)
            stop_once()

        a.node.observe(broken)
        stop_once = a.node.observe(once)
        stop = a.node.observe(seen.append)
        world.run(a.node.wait_for_members(2, timeout=10.0))
        a.node.on("echo")(lambda request: request.body)
        assert world.run(b.node.request(a.node.id, "echo", 1, timeout=5.0)) == 1
        assert any(isinstance(each, MemberUp) for each in seen) and seen.count(seen[0]) == 2
        stop()
        stop()
        before = len(seen)
        world.spawn(1)
        world.run(a.node.wait_for_members(3, timeout=10.0))
        assert len(seen) == before
    first = next(each for each in caplog.records if "broken" in each.message)
    assert first.exc_info and "a mistake" in str(first.exc_info[1])


def test_members_are_plain_values_for_json() -> None:
    with World(seed=5) as world:
        a, b = world.spawn(2)
        members = world.run(a.node.wait_for_members(2, timeout=10.0))
        shown: list[dict[str, Any]] = json.loads(json.dumps([each.as_dict() for each in members]))
        assert {each["id"] for each in shown} == {str(a.node.id), str(b.node.id)}
        assert {*shown[0]} == {"id", "name", "state", "addresses", "incarnation", "rtt_ms"}
        assert members[0].id.decode() == str(members[0].id), "so FastAPI shows the id: it decodes all bytes"
        assert members[0].id.decode("latin-1") == bytes(members[0].id).decode("latin-1")
