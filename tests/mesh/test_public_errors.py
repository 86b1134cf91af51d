"""What programs except: all that a node raises is a ``MeshError``, and ``gossamer`` has it."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

import gossamer
from gossamer import MeshError, Node
from gossamer.crdt import InvalidValue
from gossamer.mesh.base import errors
from gossamer.mesh.protocol import facts
from gossamer.sim.world import World


def test_a_star_import_gives_what_type_checkers_see() -> None:
    names: dict[str, Any] = {}
    exec("from gossamer import *", names)
    shown = {*errors.__all__, *facts.__all__, "Node", "Request", "TypeClash"}
    assert shown <= {*names} and all(names[each] is getattr(gossamer, each) for each in shown)


def test_each_public_exception_is_a_mesh_error() -> None:
    found = [getattr(gossamer, name) for name in dir(gossamer)]
    errors = [each for each in found if isinstance(each, type) and issubclass(each, Exception)]
    assert gossamer.StorageInUse in errors and gossamer.TypeClash in errors
    assert [each for each in errors if not issubclass(each, MeshError)] == [gossamer.Fatal], (
        "tasks raise that, not nodes"
    )


@pytest.mark.parametrize("wrong", [object(), "\ud800", 1 << 64, "x" * 300_000])
def test_one_mistake_is_one_error_in_a_message_and_in_a_space(wrong: Any) -> None:
    with World(seed=1) as world:
        node = world.spawn(1)[0].node
        with pytest.raises(gossamer.ValueRefused) as sent:
            world.run(node.send(node.id, wrong))
        with pytest.raises(gossamer.ValueRefused) as written:
            node.register("r").set(wrong)
        assert isinstance(written.value, InvalidValue) and sent.value.rule and written.value.rule


async def test_a_node_that_cannot_start_says_so_as_a_mesh_error(tmp_path: Path) -> None:
    async with Node("one", listen="127.0.0.1:0", discovery=False, data=tmp_path) as one:
        with pytest.raises(MeshError) as taken:
            await Node("two", listen=one.addresses[0], discovery=False).start()
        assert isinstance(taken.value, OSError) and "cannot listen" in str(taken.value)
        with pytest.raises(MeshError, match="another node"):
            await Node("three", listen="127.0.0.1:0", discovery=False, data=tmp_path).start()
        with pytest.raises(MeshError) as alone:
            await one.wait_for_members(2, timeout=0.0)
        assert isinstance(alone.value, TimeoutError)
