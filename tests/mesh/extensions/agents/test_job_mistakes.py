"""The first mistakes of users who know `Pool.map` or Dask."""

from __future__ import annotations

from typing import Any

import pytest

from gossamer import Agent, HandlerFailed
from gossamer.mesh.extensions.agents.parameters import ArgumentsRefused, Parameters


@pytest.mark.parametrize("method", ["call", "call_each"])
def test_a_function_in_place_of_a_capability_is_explained(world, method):
    (desk,) = world.spawn(1)

    async def job():
        await getattr(desk.node, method)(abs, [1])

    with pytest.raises(TypeError, match=r"@agent\.capability"):
        world.run_in(desk, job())


@pytest.mark.parametrize(("annotation", "fits"), [(Any, True), (dict, True), (dict[str, int], True), (str, False)])
def test_a_dict_that_fits_the_only_parameter_gets_the_remedy(annotation, fits):
    def score(row): ...

    score.__annotations__ = {"row": annotation}
    with pytest.raises(ArgumentsRefused) as refused:
        Parameters(score).read({"age": 3}, None)
    assert ("{'row': …}" in str(refused.value)) == fits


@pytest.mark.parametrize(("batch", "place"), [(None, "items[5]"), (2, "items[4:6]"), (4, "items[4:7]")])
def test_an_error_names_its_items_and_the_node(world, batch, place):
    (attic,) = world.spawn(names=["attic"])
    agent = Agent("worker")

    @agent.capability("invert")
    async def invert(given):
        return [1 / number for number in given] if batch else 1 / given

    async def job():
        attic.node.add(agent)
        await attic.node.call_each("invert", range(-5, 2), batch=batch)

    with pytest.raises(HandlerFailed) as failed:
        world.run_in(attic, job())
    assert f"The call was for {place}, and was last sent to attic" in failed.value.__notes__
