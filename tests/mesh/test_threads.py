"""A node lives on one thread: whatever is called from another raises, and nothing happened."""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import Callable
from dataclasses import make_dataclass
from typing import Any

import pytest

from gossamer import Agent, AnotherThread, Node, Space
from gossamer.crdt import Document
from gossamer.mesh.messaging.topics.group import Group

ARGUMENTS: dict[str, tuple[Any, ...]] = {
    "bridge": ("redis://127.0.0.1:1/0?stream=orders", "task:order"),
    "add": (Agent("a"),), "broadcast": (1,), "call": ("x",), "chaos_cut": ((),), "discard_letters": ("n",),
    "drop_space": ("s",), "explain_call": ("x",), "group": ("cooks",), "publish": ("orders", 1), "redeliver": ("1",),
    "publish_many": ("orders", [1]),
    "request": ("n", "x"), "retire": ("n",), "send": ("n", 1), "store": ("jobs",), "stream": ("n", "x"),
    "subscribe": ("orders",), "wait_for_members": (1,), "import_a2a": ("http://127.0.0.1:9",),
    "import_mcp": ("http://127.0.0.1:9",), "remote": ("x",), "sign_token": ("x",), "submit": ("x",), "task": ("x",),
    "backup": ("file",), "call_each": ("x", [1]), "kv": ("x",), "leader": ("x",), "lock": ("x",),
    "table": ("cards", make_dataclass("Card", [])), "sql": ("SELECT 1",), "live": ("SELECT 1",),
}  # fmt: skip
HANDLES = {
    "bounded", "bounded_counter", "counter", "flag", "list", "map", "multi", "multi_value", "register", "set", "text",
}  # fmt: skip
ANY_THREAD = {  # of a node: what registers a function, and what only says who it is or what it counted
    "off", "on", "on_message", "instrument", "observe", "addresses", "dropped", "id", "is_loopback_only", "mesh_name",
    "name", "running", "start", "stop",
}  # fmt: skip
READS = HANDLES | {  # of a space: they look at what is there
    "actor", "clock", "conflicts", "digest", "get", "live_keys", "lost", "name", "object", "retired", "stats", "value",
    "table", "export",
}  # fmt: skip
SPACE_ARGUMENTS = {
    "delete": ("key",),
    "defaults": ({"a": 1},),
    "on_change": (print,),
    "sql": ("SELECT 1",),
    "live": ("SELECT 1",),
    "to_sqlite": ("copy.db",),
    "restore": (Document("a").export(),),
}


def public(thing: type) -> set[str]:
    return {name for name in dir(thing) if not name.startswith("_")}


async def refused(call: Callable[[], Any]) -> bool:
    """Whether ``call``, awaited if it has to be, raises ``AnotherThread`` on another thread with a loop of its own."""

    async def there() -> None:
        result = call()
        if inspect.isawaitable(result):
            await result

    try:
        await asyncio.to_thread(asyncio.run, there())
    except AnotherThread:
        return True
    return False


@pytest.mark.filterwarnings("ignore:.* is now :DeprecationWarning")  # the earlier names are called too
async def test_every_call_from_another_thread_is_refused() -> None:
    async with Node("n", listen="127.0.0.1:0", discovery=False) as node:
        for name in sorted(public(Node) - ANY_THREAD):
            given = ("key",) if name in HANDLES else ARGUMENTS.get(name, ())
            assert await refused(lambda name=name, given=given: getattr(node, name)(*given)), f"node.{name}()"
        space, group = node.space(), node.group("cooks")
        space.register("key").set(1)
        for name in sorted(public(Space) - READS):
            given = SPACE_ARGUMENTS.get(name, ())

            def use(name: str = name, given: tuple[Any, ...] = given) -> Any:
                made = getattr(space, name)(*given)
                return made.__enter__() if name == "transaction" else made

            assert await refused(use), f"space.{name}()"
        group.join()
        for name in sorted(public(Group) - {"dropped", "members", "topic"}):
            given = (1,) if name == "send" else ()
            assert await refused(lambda name=name, given=given: getattr(group, name)(*given)), f"group.{name}()"
        assert space.value == {"key": 1} and group.members() == [node.id]
