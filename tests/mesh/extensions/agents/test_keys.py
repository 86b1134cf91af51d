"""Calls under an idempotency key: only the answer of a function that has run is stored."""

from __future__ import annotations

import pytest

from gossamer import Agent, BodyInvalid, ProvidersBusy
from gossamer.mesh.extensions.agents.call import NotRun
from gossamer.sim import World


@pytest.mark.parametrize("cause", ["full", "not run", "invalid"])
def test_a_refusal_is_not_the_answer_to_a_repeat(world: World, cause: str) -> None:
    here, there = world.spawn(2)
    agent, paid, is_refused = Agent("till"), list[int](), True

    @agent.capability("pay")
    async def pay(cents: int) -> int:
        if is_refused:
            raise NotRun("its server is away")
        paid.append(cents)
        return len(paid)

    there.node.add(agent)
    world.run_for(1.0)
    agent.max_concurrency = 0 if cause == "full" else None
    with pytest.raises(BodyInvalid if cause == "invalid" else ProvidersBusy):
        world.run(here.node.call("pay", {"cents": "five" if cause == "invalid" else 5}, key="order-1"))
    agent.max_concurrency, is_refused = None, False
    assert [world.run(here.node.call("pay", {"cents": 5}, key="order-1")) for _ in range(2)] == [1, 1]
