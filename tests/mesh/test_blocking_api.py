"""Under ``with Node(…)`` every public method works without ``await``, on the node and on all that it returns."""

from __future__ import annotations

import ast
import inspect
import itertools
import sys
from collections.abc import AsyncIterator, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, nullcontext
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryDirectory
from types import SimpleNamespace
from typing import Any

import pytest

import gossamer.blocking
from gossamer import (
    Agent,
    BlockingNode,
    ConsensusRefused,
    Counter,
    Node,
    NoSuchLetter,
    TaskContext,
    TaskOver,
)
from gossamer.mesh.core.blocking import Blocking, is_loop_bound
from tests.blocking_stub import RENAMED, STUB, blocking_members, loop_bound_classes, stub
from tests.public_api import Field, function_of

NUMBERS = itertools.count()


def fresh() -> str:
    return f"k{next(NUMBERS)}"


def worker(namespace: str) -> Agent:
    agent = Agent("worker", namespace=namespace)

    @agent.capability("echo")
    async def echo(text: str = "") -> str:
        return text

    @agent.capability("count")
    async def count() -> AsyncIterator[int]:
        yield 1

    @agent.task("ask")
    async def ask(ctx: TaskContext) -> Any:
        return await ctx.ask("Why?")

    return agent


def filled(thing: Any, method: str, *args: Any) -> Any:
    getattr(thing, method)(*args)
    return thing


def asking(node: Any) -> Any:
    task = node.submit("ask")
    for _ in task.events():
        if task.refresh().question:
            break
    return task


def backed_up(node: Any) -> Any:
    with TemporaryDirectory() as folder:
        return node.backup(f"{folder}/file")


def watching(node: Any) -> Any:
    watch = node.space().watch(key := fresh())
    node.counter(key).increment()
    return watch


def reading(node: Any, opened: ExitStack, reader: Any, topic: str) -> Any:
    messages = opened.enter_context(reader)
    node.publish(topic, 1)
    return messages


# How to get an object of each class, with something in it.
@dataclass
class Card:
    title: str = "tea"
    rank: int = 0


def client_of(node: Any, opened: ExitStack) -> Any:
    return opened.enter_context(gossamer.Client(node.addresses))


def with_trash(holder: Any) -> Any:
    return filled(holder.table(fresh(), Card, trash=True), "update", {"a": Card()})


def watching_table(holder: Any) -> Any:
    cards = holder.table(fresh(), Card)
    watch = cards.watch()
    cards.add(Card())
    return watch


OBJECTS: dict[str, Callable[[Any, ExitStack], Any]] = {
    "Node": lambda node, _: node,
    "Client": client_of,
    "Route": lambda node, opened: opened.enter_context(node.bridge(gossamer.MemoryBroker(fresh()), "call:echo")),
    "Space": lambda node, _: node.space(fresh()),
    "Transaction": lambda node, _: node.space().transaction(),
    "Watch": lambda node, _: watching(node),
    "Listener": lambda node, _: node.space(fresh()).on_change(print),
    "Counter": lambda node, _: node.counter(fresh()),
    "Bounded": lambda node, _: filled(node.bounded_counter(fresh()), "increment", 5),
    "Register": lambda node, _: node.register(fresh()),
    "Multi": lambda node, _: node.multi_value(fresh()),
    "Flag": lambda node, _: node.flag(fresh()),
    "Set": lambda node, _: filled(node.set(fresh()), "add", "a"),
    "LiveQuery": lambda node, _: node.live("SELECT 1"),
    "Table": lambda node, _: filled(node.table(fresh(), Card), "update", {"a": Card()}),
    "TableWatch": lambda node, _: watching_table(node),
    "ClientTable": lambda node, opened: with_trash(client_of(node, opened)),
    "ClientBatch": lambda node, opened: opened.enter_context(client_of(node, opened).batch()),
    "ClientLiveQuery": lambda node, opened: client_of(node, opened).live("SELECT 1"),
    "ClientTableWatch": lambda node, opened: watching_table(client_of(node, opened)),
    "Map": lambda node, _: filled(node.map(fresh()), "update", {"a": 1}),
    "List": lambda node, _: filled(node.list(fresh()), "extend", "aa"),
    "Text": lambda node, _: filled(node.text(fresh()), "append", "aa"),
    "Cursor": lambda node, _: node.text(fresh()).cursor(0),
    "Store": lambda node, _: node.store(fresh()),
    "Scan": lambda node, _: filled(node.store(fresh()), "put", "a", 1).scan(),
    "Subscription": lambda node, opened: reading(node, opened, node.subscribe("a"), "a"),
    "Group": lambda node, opened: reading(node, opened, node.group("a"), "groups.a"),
    "Namespace": lambda node, _: node.namespace("team"),
    "Quota": lambda node, _: filled(node.namespace("team").quota(fresh()), "grant", 10),
    "Answers": lambda node, _: node.call("count", stream=True),
    "TaskHandle": lambda node, _: asking(node),
    "Blobs": lambda node, _: node.blobs,
    "Remote": lambda node, _: node.remote("worker/echo"),
    "Lock": lambda node, _: node.lock(fresh()),
    "Lease": lambda node, opened: opened.enter_context(node.lock(fresh())),
    "LostEvent": lambda node, opened: opened.enter_context(node.lock(fresh())).lost,
    "KeyValues": lambda node, _: node.kv(fresh()),
    "KeyWatch": lambda node, opened: opened.enter_context(filled(node.kv(fresh()), "put", "a", 1).watch(after=0)),
    "Voters": lambda node, _: node.voters,
}

# A value for each required parameter, by its name.
ARGUMENTS: dict[str, Any] = {
    "statement": "SELECT 1",
    "model": Card,
    "id": "a",
    "record": Card(),
    "field": "rank",
    "change": gossamer.RecordChange(id="a", old=Card("milk"), new=Card(), member=None, local=True),
    "records": {"b": Card()},
    **dict.fromkeys(["body", "value", "element", "text", "new", "message", "topic", "pattern", "url", "server"], "a"),
    **dict.fromkeys(["amount", "units", "count"], 1),
    **dict.fromkeys(["index", "source"], 0),
    "anchor": "[[],[]]", "callback": lambda change: None,
    **dict.fromkeys(["items", "values", "bodies"], ("a",)),
    "to": "ann", "capability": "echo", "type": Counter, "other": {"a"}, "how": "", "data": b"a", "changes": {"a": 1},
    "handler": lambda message: None, "hook": lambda call: nullcontext(), "nodes": (), "token": "eyJhIjoxfQ.e30",
}  # fmt: skip


def first_place(thing: Any, name: str) -> Any:
    """Open an object in an element of a list."""
    kinds = {"bounded_counter": "Bounded", "multi_value": "Multi", "object": "Counter"}
    kind = getattr(gossamer, kinds.get(name, name.title()))
    thing.insert(0, kind)
    return thing.object(0, kind) if name == "object" else getattr(thing, name)(0)


# Calls for which those values do not fit. Each gets the object and the node.
CALLS: dict[str, Callable[[Any, Any], Any]] = {
    "Node.add": lambda it, _: it.add(Agent(fresh())),
    "Node.backup": lambda it, _: backed_up(it),
    "Node.bridge": lambda it, _: it.bridge(gossamer.MemoryBroker(fresh()), "call:echo"),
    "Route.wait": lambda it, _: it.stop() or it.wait(),
    "Node.call_each": lambda it, _: it.call_each("echo", [{"text": "a"}]),
    "Node.observe": lambda it, _: it.observe(lambda event: None)(),
    "Node.redeliver": lambda it, _: it.redeliver("none"),
    "Node.request": lambda it, _: it.request("ann", "one"),
    "Node.retire": lambda it, _: it.retire("ann"),
    "Node.stream": lambda it, _: it.stream("ann", "many"),
    "Node.submit": lambda it, _: it.submit("ask"),
    "Node.task": lambda it, _: it.task(it.submit("ask").id),
    "Client.submit": lambda it, _: it.submit("ask"),
    "Client.task": lambda it, _: it.task(it.submit("ask").id),
    "Space.defaults": lambda it, _: it.defaults({fresh(): 1}),
    "Table.get": lambda it, _: it.get("a"),
    "ClientBatch.put": lambda it, node: it.put(node.table(fresh(), Card), "a", Card()),
    "ClientBatch.save": lambda it, node: it.save(node.table(fresh(), Card), "a", Card("milk"), base=Card()),
    "ClientBatch.delete": lambda it, node: it.delete(node.table(fresh(), Card), "a"),
    "Client.sql": lambda it, _: it.sql("SELECT 1"),
    "Client.to_sqlite": lambda it, _: it.to_sqlite(f"{fresh()}.db"),
    "Client.live": lambda it, _: it.live("SELECT 1"),
    "ClientTable.expire": lambda it, _: it.expire(before="a"),
    "ClientTable.fill": lambda it, _: it.fill("rank", lambda card: 1),
    "ClientTable.get": lambda it, _: it.get("a"),
    "ClientTableWatch.__aenter__": lambda it, _: use(it),
    "Table.save": lambda it, _: it.save("a", Card("milk"), base=Card()),
    "ClientTable.save": lambda it, _: it.save("a", Card("milk"), base=Card()),
    "Table.expire": lambda it, _: it.expire(before="b"),
    "Table.fill": lambda it, _: it.fill("title", str),
    "Table.undelete": lambda _, node: filled(with_trash(node), "pop", "a").undelete("a"),
    "ClientTable.undelete": lambda it, _: filled(it, "delete", "a").undelete("a"),
    "Table.pop": lambda it, _: it.pop("a"),
    "ClientTable.pop": lambda it, _: it.pop("a"),
    "Space.restore": lambda it, _: it.restore(it.export()),
    "Space.to_sqlite": lambda it, _: it.to_sqlite(f"{fresh()}.db"),
    "Space.close": lambda it, _: it.close(),
    "Space.ready": lambda it, _: it.ready(),
    "Space.confirm": lambda it, _: it.confirm("all"),
    "Bounded.transfer": lambda it, node: it.transfer(1, node.space(fresh()).actor),
    "Map.__getitem__": lambda it, _: it["a"],
    "Map.__delitem__": lambda it, _: it.__delitem__("a"),
    "Map.pop": lambda it, _: it.pop("a"),
    "Map.__ior__": lambda it, _: it.__ior__({"b": 1}),
    "List.move": lambda it, _: it.move(0, 1),
    **{
        f"List.{name}": lambda it, _, name=name: first_place(it, name)
        for name in "counter bounded_counter register multi_value set flag map list text object".split()  # noqa: SIM905
    },
    "List.__radd__": lambda it, _: ["a"] + it,  # noqa: RUF005
    "Text.replace": lambda it, _: it.replace(0, 1, "b"),
    "Text.__add__": lambda it, _: it + "a",
    "Text.__radd__": lambda it, _: "a" + it,
    "Subscription.__aenter__": lambda _, node: use(node.subscribe("b")),
    "Group.__aenter__": lambda _, node: use(node.group("b")),
    "TaskHandle.result": lambda it, _: filled(it, "answer", "a").result(),
    "TaskHandle.resolve": lambda it, _: it.resolve("pay"),
    "Blobs.get": lambda it, _: it.get(it.put(b"a")),
    "Blobs.read": lambda it, _: it.read(it.put(b"a")),
    "Blobs.save": lambda it, _: it.save(it.put(b"a"), "saved"),
    "Blobs.delete": lambda it, _: it.delete(it.put(b"b")),
    "Blobs.confirm": lambda it, _: it.confirm(0.5),
    "Blobs.__aiter__": lambda it, _: list(filled(it, "put", b"a")),
    "LostEvent.wait": lambda it, _: it.wait(0),
    "KeyValues.update": lambda it, _: it.update("a", str),
    "Lock.evict": lambda it, _: it.evict(1),
    "Voters.found": lambda it, _: it.found("ann"),
    "Voters.add": lambda it, _: it.add("ann"),
    "Voters.remove": lambda it, _: it.remove("ann"),
    "Voters.replace": lambda it, _: it.replace("ben", "ann"),
    "Voters.choose": lambda it, _: it.choose("none"),
}
# The node receives these calls, and refuses them as it would with ``await``.
REFUSED: dict[str, type[Exception]] = {
    "Node.redeliver": NoSuchLetter, "Node.retire": ValueError, "Node.start": RuntimeError,
    **dict.fromkeys(["ClientBatch.put", "ClientBatch.save", "ClientBatch.delete"], TypeError),  # a node's table
    "TaskHandle.resolve": TaskOver, "TaskHandle.retry": TaskOver,
    **dict.fromkeys(["Voters.remove", "Voters.replace", "Voters.choose", "Voters.recover"], ConsensusRefused),
}  # fmt: skip
# Called by the node, not by programs.
INTERNAL = {
    "Subscription.put",
    "Subscription.queued_bytes_from",
    "Subscription.is_stalled",
    "Watch.feed",
    "TableWatch.feed",
    "Quota.share",
    "Quota.release",
    "TaskHandle.stored_result",
    "Store.page",
}
ELSEWHERE = {"Node.stop"}  # the fixture


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[BlockingNode]:
    with Node("ann", listen="127.0.0.1:0", discovery=False, data=tmp_path_factory.mktemp("ann")) as node:
        node.voters.found("ann")
        node.add(worker("default"))
        node.add(worker("team"))
        node.on("one")(lambda request: 1)

        @node.on("many")
        async def many(request: Any) -> AsyncIterator[int]:
            yield 1

        yield node
        node.stop(grace=0)


def test_the_function_of_an_update_may_use_the_node(node: BlockingNode) -> None:
    kv = node.kv(fresh())
    kv.put("step", 2)
    assert kv.update("sum", lambda old: old + kv.get("step"), 1) == 3


def test_threads_that_share_a_lock_release_their_own_lease(node: BlockingNode) -> None:
    lock = node.lock(fresh())

    def hold() -> None:
        with lock:
            pass

    with lock as lease, ThreadPoolExecutor(1) as other:
        lease.release()
        other.submit(hold).result()
        assert lock.holder() is None


def use(result: Any) -> None:
    """Check that ``result`` needs no ``await``. Enter it, if it is a context manager."""
    if isinstance(result, Blocking):
        if hasattr(type(result), "__enter__"):
            with result:
                pass
    else:
        assert not inspect.isawaitable(result) and not is_loop_bound(type(result)), f"{result!r} has no proxy"


def call(thing: Any, name: str, member: Any) -> Any:
    if isinstance(member, Field | property):
        return getattr(thing, name)
    if name in ("__enter__", "__exit__", "__aexit__"):
        return getattr(type(thing), RENAMED.get(name, name))  # ``use`` calls both, where such an object is returned
    if name in ("__lt__", "__le__", "__gt__", "__ge__"):
        return getattr(type(thing), name)(thing, thing) if not isinstance(thing.value, dict | None) else None
    _, *parameters = inspect.signature(function_of(member)).parameters.values()
    required = [it.name for it in parameters if it.default is it.empty and it.kind is it.POSITIONAL_OR_KEYWORD]
    arguments = [fresh() if each in ("key", "name") else ARGUMENTS[each] for each in required]
    if name.startswith("__"):
        return getattr(type(thing), RENAMED.get(name, name))(thing, *arguments)
    return getattr(thing, name)(*arguments)


@pytest.mark.parametrize("cls", loop_bound_classes(), ids=lambda cls: cls.__name__)
def test_every_method_works_without_await(
    cls: type, node: BlockingNode, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A new class needs an entry in ``OBJECTS``, and a new method may need one in ``ARGUMENTS`` or ``CALLS``."""

    async def imported(*args: Any, **kwargs: Any) -> Agent:
        return Agent("imported")

    for protocol in ("a2a", "mcp"):
        client = SimpleNamespace(**{f"import_{protocol}": imported})
        monkeypatch.setitem(sys.modules, f"gossamer.mesh.integrations.{protocol}.client", client)
    monkeypatch.chdir(tmp_path)
    for name, member in blocking_members(cls).items():
        path = f"{cls.__name__}.{name}"
        if path in INTERNAL | ELSEWHERE:
            continue
        try:
            with ExitStack() as opened:
                thing = OBJECTS[cls.__name__](node, opened)
                assert type(thing) is getattr(gossamer.blocking, f"Blocking{cls.__name__}")
                with pytest.raises(REFUSED[path]) if path in REFUSED else nullcontext():
                    result = CALLS[path](thing, node) if path in CALLS else call(thing, name, member)
                    if result is not thing:
                        use(result)
                    if inspect.isasyncgenfunction(function_of(member)) and hasattr(type(result), "__next__"):
                        use(next(result))
                        result.aclose()
        except Exception as error:
            error.add_note(f"in {path}")
            raise


def test_streams_are_read_with_for(node: BlockingNode) -> None:
    assert list(node.stream("ann", "many")) == list(node.call("count", stream=True)) == [1]
    assert list(node.namespace("team").call("count", stream=True)) == [1]


def test_a_quota_is_held_for_a_block(node: BlockingNode) -> None:
    quota = node.namespace("team").quota("held")
    quota.grant(10)
    with pytest.raises(KeyError), quota.hold(4):
        assert quota.free == 6
        raise KeyError
    assert quota.free == 10


def test_threads_that_share_a_lock_exclude_each_other(node: BlockingNode) -> None:
    lock, kv = node.lock("shared"), node.kv("shared")

    def count(_: int) -> None:
        with lock as lease:
            kv.put("count", kv.get("count", 0) + 1, if_held=lease)

    with ThreadPoolExecutor(4) as threads:
        list(threads.map(count, range(12)))
    assert (kv.get("count"), lock.holder()) == (12, None)


def test_values_get_no_proxy(node: BlockingNode) -> None:
    agent = Agent("plain")
    assert node.add(agent) is agent and isinstance(node, BlockingNode)


def test_the_stub_is_up_to_date() -> None:
    is_current = ast.dump(ast.parse(STUB.read_text(encoding="utf-8"))) == ast.dump(ast.parse(stub()))
    assert is_current, "run: python -m tests.blocking_stub"


def test_a_method_that_returns_what_gets_no_proxy_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Node, "all_counters", all_counters, raising=False)
    monkeypatch.setattr(all_counters, "__module__", "gossamer.mesh.core.handles")
    with pytest.raises(TypeError, match=r"return dict\[str, Counter\]"):
        stub()


def all_counters(self: Node) -> dict[str, Counter]:
    return {}
