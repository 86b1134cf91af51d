"""``submit`` with a function refuses arguments that would arrive changed."""

from __future__ import annotations

import pytest

from gossamer import Agent, TaskContext, UnfitValue
from gossamer.mesh.extensions.agents.parameters import ArgumentsRefused, Parameters
from gossamer.sim import World
from tests.mesh.extensions.tasks.support import result_of, start, submit
from tests.mesh.extensions.tasks.test_faithful_values import Cat


def test_an_unknown_key_is_refused_for_a_function_and_ignored_for_a_name(world: World) -> None:
    async def pet(ctx: TaskContext, cat: Cat) -> str:
        return cat.name

    async def parent(ctx: TaskContext) -> str:
        with pytest.raises(UnfitValue, match=r"`nmae`.*lost"):
            await ctx.submit(pet, {"nmae": "x"}, name="wrong")
        submitting = ctx.submit(pet, arguments := {"name": "Tom"})
        arguments["later"] = "not sent"
        return await (await submitting)

    def define(agent: Agent) -> None:
        agent.task("pet")(pet)
        agent.task("parent")(parent)

    (node,) = start(world, 1, define)
    with pytest.raises(UnfitValue, match=r"`nmae`.*lost"):
        world.run(node.node.submit(pet, {"nmae": "x"}))
    assert result_of(world, node, submit(world, node, "pet", nmae="x")) == ""
    assert result_of(world, node, submit(world, node, "parent")) == "Tom"


def test_a_context_without_its_annotation_is_explained() -> None:
    with pytest.raises(ArgumentsRefused, match="`TaskContext`"):
        Parameters(lambda ctx, n: n).read({"n": 1}, None)
