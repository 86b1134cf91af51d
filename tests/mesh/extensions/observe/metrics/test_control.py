"""Any member collects the last hour and the calls of all members."""

from __future__ import annotations

import asyncio
import json
from contextlib import suppress
from math import inf, nan
from typing import Any

import msgspec
import pytest

from gossamer import MeshError
from gossamer.mesh.control.server import dispatch
from gossamer.mesh.core.extension import Extension
from gossamer.mesh.extensions.observe.metrics.control import ALL_ANSWERS_S
from gossamer.mesh.extensions.observe.metrics.extension import AGENTS, HISTORY
from gossamer.sim import World
from gossamer.sim.node import SimNode


def ask(world: World, node: SimNode, do: str, **fields: Any) -> Any:
    request = dispatch.decode(msgspec.msgpack.encode({"do": do, **fields}), Extension.control_of(node.node))
    return json.loads(json.dumps(world.run_in(node, request.answer(node.node)), allow_nan=False))


def test_one_member_reports_for_all(world: World, mesh: list[SimNode]) -> None:
    caller, provider, asked = mesh
    provider.skew(-600)
    for seconds in (0.2, 0.2, 0.2, -1):
        with suppress(MeshError):
            world.run_in(caller, caller.node.call("boil", {"seconds": seconds}))
    for seconds in (0, 0, 15):
        world.run_in(caller, caller.node.submit("bake", {"seconds": seconds}))
    world.run_for(25 - world.now)
    history = ask(world, asked, "metrics-history")
    assert (history["step_s"], history["missing"]) == (10, [])
    assert [(each["id"], each["name"]) for each in history["members"]] == [(str(n.node.id), n.name) for n in mesh]
    ends = [each["end_ms"] for each in history["members"]]
    assert max(ends) - min(ends) < 1000, "the clock of the provider does not matter"
    series = history["members"][1]["series"]
    assert min(*series.pop("bytes_in_per_s"), *series.pop("bytes_out_per_s")) > 0
    assert series == {
        "cpu": [0, 0],
        "memory_bytes": [0, 0],
        "members_up": [3, 3],
        "calls_per_s": [0.4, 0],
        "errors_per_s": [0.1, 0],
        "latency_s": [0.15, None],
        "tasks_waiting": [0, 0],
        "tasks_running": [1, 0],
        "tasks_completed_per_s": [0.2, 0.1],
        "tasks_failed_per_s": [0, 0],
    }
    assert ask(world, asked, "metrics-history", points=1)["members"][1]["series"]["tasks_running"] == [0]
    none, (boil, pour), _ = (each["agents"] for each in ask(world, asked, "agent-metrics")["members"])
    assert (none, pour["calls"], pour["p50_s"]) == ([], 0, None)
    assert (boil["agent"], boil["capability"], boil["calls"], boil["errors"]) == ("kitchen", "boil", 4, 1)
    assert 0.1 < boil["p50_s"] < boil["p99_s"] <= 0.25
    assert ask(world, asked, "metrics")["text"].startswith("# HELP gossamer_")
    with pytest.raises(ValueError, match=r"not valid.*points"):
        ask(world, asked, "metrics-history", points=0)


def test_members_without_a_valid_answer_are_listed_as_missing(world: World, mesh: list[SimNode]) -> None:
    asked, odd, leaving = mesh

    async def silent(_: Any) -> None:
        await asyncio.Event().wait()

    def assert_missing() -> None:
        for do in ("metrics-history", "agent-metrics"):
            began, found = world.now, ask(world, asked, do)
            assert ([each["name"] for each in found["members"]], found["missing"]) == ([asked.name], [odd.name])
            assert world.now - began < ALL_ANSWERS_S

    leaving.stop()
    world.run_for(1)
    answers = [None, [{"agent": 1}], *({"age_ms": 0, "series": {"cpu": each}} for each in ([nan], [inf], [0] * 361))]
    for handler in (*(lambda _, answer=answer: answer for answer in answers), silent):
        odd.node.on(HISTORY)(odd.node.on(AGENTS)(handler))
        assert_missing()
    odd.node.off(silent)  # as in a node of an older release
    assert_missing()
    odd.kill()
    world.run_for(15)
    assert_missing()
