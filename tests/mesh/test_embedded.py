"""A node inside a program changes no setting of the interpreter, unless ``tune_interpreter`` asks for it."""

import asyncio
import gc
import sys

import pytest

from gossamer import Node, NodeConfig
from gossamer.mesh.core.runtime import BULK_BYTES

VALUE = "x" * 2 * BULK_BYTES  # a member that fetches it counts as catching up with much
SETTERS = {gc: ("set_threshold", "freeze", "unfreeze", "disable", "enable", "collect"), sys: ("setswitchinterval",)}


@pytest.fixture
def calls(monkeypatch):
    """The names of the setters that were called. They have no effect."""
    called = set()
    for module, names in SETTERS.items():
        for name in names:
            monkeypatch.setattr(module, name, lambda *_, name=name: called.add(name))
    monkeypatch.setattr(gc, "callbacks", [])
    yield called
    monkeypatch.undo()


def node(data, **options):
    return Node(data.name, data=data, listen="127.0.0.1:0", discovery=False, **options)


def with_asyncio(folder):
    async def run():
        async with node(folder / "one") as one:
            one.space("main").register("key").set(VALUE)
            await one.space("main").flush()
            async with node(folder / "two", bootstrap=one.addresses) as two:
                await one.wait_for_members(2)
                await one.space("main").confirm("all")
                return two.space("main").value

    return asyncio.run(run())


def blocking(folder):
    with node(folder / "one") as one:
        one.space("main").register("key").set(VALUE)
        one.space("main").flush()
        with node(folder / "two", bootstrap=one.addresses) as two:
            one.wait_for_members(2)
            one.space("main").confirm("all")
            return two.space("main").value


@pytest.mark.parametrize("start_sync_and_stop", [with_asyncio, blocking])
def test_a_default_node_leaves_the_interpreter_alone(start_sync_and_stop, calls, tmp_path):
    assert start_sync_and_stop(tmp_path) == {"key": VALUE}
    assert not calls
    assert not gc.callbacks


def test_a_node_that_is_asked_to_tunes_it(calls, tmp_path):
    with node(tmp_path, config=NodeConfig(tune_interpreter=True)):
        assert calls == {"set_threshold", "setswitchinterval"}
