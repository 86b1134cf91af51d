"""Routes in a simulated world: whose fault a failure is, loops, traces, bodies, and what users see."""

from __future__ import annotations

import asyncio
from typing import Any

import msgspec
import pytest

from gossamer import Agent, Fact, MemoryBroker, Record, Route, RouteCounts, RouteStopped
from gossamer.mesh.base.urls.url import Url
from gossamer.mesh.extensions.agents.parameters import Parameters
from gossamer.mesh.integrations.brokers import bodies
from gossamer.mesh.integrations.brokers.ends import BrokerEnd, Ends
from gossamer.mesh.integrations.brokers.errors import Unusable
from gossamer.sim import SimNode, World

TRACE = "0af7651916cd43dd8448eb211c80319c"
TRACED = {"traceparent": f"00-{TRACE}-b7ad6b7169203331-01"}
Machine = SimNode[Any]


def bridge(world: World, machine: Machine, source: Any, target: Any, **options: Any) -> Route:
    async def start() -> Route:
        route: Route = await machine.node.bridge(source, target, **options)
        return route

    return world.run_in(machine, start())


def shop(world: World, machine: Machine, seconds: float = 0) -> list[int]:
    """Adds the task and the capability "order", which fail for a negative number. Returns what they have handled."""
    agent, handled = Agent("shop"), list[int]()

    async def order(n: int) -> None:
        await asyncio.sleep(seconds)
        if n < 0:
            raise ValueError("no such\norder")
        handled.append(n)

    async def add() -> None:
        machine.node.add(agent)

    agent.task("order")(agent.capability("order")(order))
    world.run_in(machine, add())
    return handled


def events_of(machine: Machine) -> list[Fact]:
    found: list[Fact] = []
    machine.node.observe(lambda each: found.append(each) if each.name.startswith("route.") else None)
    return found


def subscriber(world: World, machine: Machine, pattern: str) -> list[Any]:
    got = []

    async def read() -> None:
        async with machine.node.subscribe(pattern) as messages:
            async for each in messages:
                got.append(each)

    world.start_in(machine, read())
    return got


@pytest.mark.parametrize("seed", range(8))
def test_a_route_that_has_just_joined_delivers_all_before_the_message_that_stops_it(seed):
    with World(seed=seed) as world:
        (worker,) = world.spawn(1)
        handled = shop(world, worker)
        world.run_for(5)
        queue = MemoryBroker()
        for body in ({"n": 1}, {"n": 2}, {"n": 3}, b"{"):
            queue.put(body)

        world.latency(0.01, least=0.05)
        (newcomer,) = world.spawn(1, data=None)
        route = bridge(world, newcomer, queue, "task:order")
        with pytest.raises(RouteStopped):
            world.run_in(newcomer, route.wait())

        assert [record.body for record in queue.records] == [b"{"]
        world.run_until(lambda: sorted(handled) == [1, 2, 3], within=20)


@pytest.mark.parametrize("kind", ["task", "call"])
def test_a_message_that_cannot_be_used_is_a_dead_letter_or_stops_the_route(world: World, kind: str) -> None:
    (one,), queue, dead = world.spawn(1), MemoryBroker(), MemoryBroker("dead")
    handled, events = shop(world, one), events_of(one)
    bad = [b"\xff{", b'{"m":1}', b'{"n":1%s}' % (b"0" * 30), *[b'{"n":-1}', b'{"n":"x"}'] * (kind == "call")]
    bad.append(b'{"n":3,"m":1}')
    for each in ({"n": 1}, *bad, {"n": 2}):
        queue.put(each)
    route = bridge(world, one, queue, f"{kind}:order")
    with pytest.raises(RouteStopped, match=r"queue/\d.*--rejected URL"):
        world.run_in(one, route.wait())
    assert [each.body for each in queue.records] == [*bad, b'{"n":2}'] and events[-1].name == "route.stopped"

    route = bridge(world, one, queue, f"{kind}:order", rejected=dead)
    world.run_until(lambda: not queue.records and len(handled) == 2, within=20)
    assert sorted(each.body for each in dead.records) == sorted(bad)  # type: ignore[type-var]
    assert all(each.headers["gossamer-error"].isprintable() for each in dead.records)
    assert f'outcome="rejected",route="{route.name}"}} {len(bad)}' in one.node.metrics()


def test_a_route_waits_for_an_agent_without_giving_messages_back(world: World) -> None:
    one, other = world.spawn(2)
    queue, dead, events = MemoryBroker(), MemoryBroker("dead"), events_of(one)
    for n in range(40):
        queue.put({"n": n})
    route = bridge(world, one, queue, "call:order", rejected=dead)
    bridge(world, other, queue, "call:order", rejected=dead)
    world.run_for(12)
    troubled = [each for each in other.node.explain() if each.get("adapter") == "route" and each["state"] == "down"]
    assert len(troubled) == 1 and "no agent offers 'order'" in troubled[0]["problem"]
    handled = shop(world, other)
    world.run_until(lambda: not queue.records)
    assert handled == [*range(40)] and not dead.records and not route.problem
    assert [each.name for each in events] == ["route.waiting", "route.resumed"] * (troubled[0]["detail"] == "on n1")


def test_a_bridge_without_a_disk_acknowledges_nothing_behind_a_cut(world: World) -> None:
    (keeper,), (one, _) = world.spawn(1), world.spawn(2, data=None)
    queue, handled = MemoryBroker(), shop(world, one)
    route = bridge(world, one, queue, "task:order")
    world.run_for(3)
    with world.partition([keeper], world.nodes[1:]):
        queue.put({"n": 1})
        world.run_for(40)
        assert len(queue.records) == 1 and not handled and "data directory" in route.problem
    world.run_until(lambda: not queue.records and handled == [1], within=40)


def test_a_key_names_the_source_the_body_and_the_target(world: World) -> None:
    """A queue that is created again repeats its ids."""
    (one,) = world.spawn(1, data=None)
    handled, events = shop(world, one), events_of(one)
    for name, n in (("a", 1), ("b", 1), ("a", 2), ("a", 1)):
        (queue := MemoryBroker(name)).put({"n": n})
        route = bridge(world, one, queue, "task:order")
        world.run_until(lambda: not queue.records)
        world.run_in(one, route.stop())
    world.run_for(1)
    assert handled == [1, 1, 2] and events[0].name == "route.not_durable"


def test_a_stop_finishes_and_acknowledges_the_running_call(world: World) -> None:
    (one,), queue = world.spawn(1), MemoryBroker()
    handled = shop(world, one, seconds=2)
    for n in range(3):
        queue.put({"n": n})
    route = bridge(world, one, queue, "call:order")
    world.run_for(4)
    one.stop()
    assert handled == [0, 1] and len(queue.records) == 1 and not route.is_running


def test_routes_both_ways_do_not_loop(world: World) -> None:
    """A reply to a bridged message is a new message."""
    one, other = world.spawn(2)
    channel, got = MemoryBroker(durable=False), subscriber(world, one, "chat.**")
    routes = [
        bridge(world, each, *ends)
        for each in (one, other)
        for ends in (("topic:chat.**", channel), (channel, "topic:chat.in"))
    ]
    world.run_for(3)
    world.run_in(other, other.node.publish("chat.out", {"from": "mesh"}))
    world.run_for(1)
    channel.put("outside", headers=TRACED)
    world.run_for(1)
    world.run_in(one, one.node.publish("chat.out", b"\xff", cause=got[-1]))
    world.run_for(1)
    assert [each.body for each in got] == [{"from": "mesh"}, "outside", b"\xff"]
    assert [each.body for each in channel.records] == [b'{"from":"mesh"}', b"outside", b"\xff"]
    assert TRACE in channel.records[-1].headers["traceparent"]
    assert sum(each.counts.looped for each in routes) == 3


def test_a_message_may_return_to_another_part_of_its_mesh(world: World) -> None:
    """The trace goes along, and a stopped route no longer offers its capability."""
    (one,), first, second, third = world.spawn(1), MemoryBroker("1"), MemoryBroker("2"), MemoryBroker("3")
    handled, got = shop(world, one), subscriber(world, one, "b")
    sending = bridge(world, one, "call:send", second)
    for ends in ((first, "call:send"), (second, "task:order"), ("topic:a", third), (third, "topic:b")):
        bridge(world, one, *ends)
    first.put({"n": 1}, headers=TRACED)
    world.run_until(lambda: second.records)
    assert TRACE in second.records[0].headers["traceparent"]
    world.run_in(one, one.node.publish("a", 7))
    world.run_until(lambda: handled == [1] and [each.body for each in got] == [7])
    (task,) = world.run_in(one, one.node.tasks())
    world.run_in(one, (handle := one.node.task(task.id)).refresh())
    assert TRACE in handle.known.task.trace
    world.run_in(one, sending.stop())
    assert not one.node.agents("send")


def test_what_a_slow_broker_loses_of_a_topic_is_counted(world: World) -> None:
    (one,), queue = world.spawn(1), MemoryBroker()
    queue.fail()
    route = bridge(world, one, "topic:a", queue)
    world.run_for(1.5)

    async def publish() -> None:
        for n in range(350):
            await one.node.publish("a", bytes(1 if n < 300 else 200_000))

    world.run_in(one, publish())
    world.run_in(one, route.stop(1))
    assert route.counts == RouteCounts(lost=350)


@pytest.mark.parametrize(("stops", "outage"), [((10,), ()), ((10, 10), ()), ((10, 45), ()), ((10,), range(5, 60))])
def test_a_route_from_a_topic_is_handed_over_without_a_gap_or_a_repeat(world: World, stops: Any, outage: Any) -> None:
    nodes, queue = world.spawn(3), MemoryBroker()
    for each in nodes:
        bridge(world, each, "topic:a", queue)
        world.run_for(3)
    for n in range(100):
        for each, at in zip(nodes, stops, strict=False):
            if at == n:
                each.begin_stop()
        (queue.fail if n in outage else queue.recover)()
        world.run_in(nodes[-1], nodes[-1].node.publish("a", n))
        world.run_for(0.02)
    world.run_for(6)
    assert [each.body for each in queue.records] == [b"%d" % n for n in range(100)]


def test_a_node_that_restarts_without_its_route_leaves_it_to_the_next(world: World) -> None:
    first, second = world.spawn(2)
    queue = MemoryBroker()
    for each in (first, second):
        bridge(world, each, "topic:a", queue)
        world.run_for(3)
    first.crash()
    first.restart()
    world.run_for(3)
    world.run_in(second, second.node.publish("a", 1))
    world.run_until(lambda: queue.records)


def test_a_queue_is_not_emptied_into_a_topic_that_no_node_can_read(world: World) -> None:
    (one,), queue = world.spawn(1, data=None), MemoryBroker()
    queue.put(1)
    route = bridge(world, one, queue, "topic:a")
    world.run_for(8)
    assert queue.records and "no subscriber" in route.problem
    got = subscriber(world, one, "a")
    world.run_until(lambda: got and not queue.records)


class Order(msgspec.Struct):
    id: str
    n: int | None = None


def fields(id: str, n: int, tags: list[str], blob: bytes, other: Any) -> None: ...
def model(order: Order) -> None: ...
def text(line: str) -> None: ...
def batch(items: list[bytes]) -> None: ...
def binary(data: bytes) -> None: ...


@pytest.mark.parametrize(
    ("function", "body", "content_type", "value"),
    [
        (fields, {b"id": b"7", b"n": b"7", b"tags": b'["a"]', b"blob": b"x", b"other": b"7"}, "",
         {"id": "7", "n": 7, "tags": ["a"], "blob": b"x", "other": "7"}),
        (model, {b"id": b"007", b"n": b"1"}, "", {"id": "007", "n": 1}),
        (model, {b"n": b"one"}, "", Unusable),
        (model, {b"\xff": b"1"}, "", Unusable),
        (None, {b"n": b"1"}, "", {"n": "1"}),
        (None, {b"k": b"v"}, "", {"k": "v"}),
        (None, b'{"a":1}', "", {"a": 1}),
        (None, b"{", "", "{"),
        (None, b"\xff", "", b"\xff"),
        (None, b"", "", None),
        (None, b"[" * 100_000, "application/json", Unusable),
        (None, b"1", "text/plain; charset=utf-8", "1"),
        (None, b"\xff", "text/plain", Unusable),
        (None, b"1", "application/octet-stream", b"1"),
        (None, b"1", "application/cloudevents+json", 1),
        (None, b'\xef\xbb\xbf{"a":1}', "", {"a": 1}),
        (None, b'\xef\xbb\xbf{"a":1}', "application/json", {"a": 1}),
        (None, '["é"]'.encode("utf-16"), 'application/json;Charset="UTF-16"', ["é"]),
        (None, b"caf\xe9", "text/plain; charset=ISO-8859-1", "café"),
        *((None, b"a-", f"text/plain; charset={each}", Unusable) for each in ("unknown", "zlib", "punycode", "utf-32")),
        (text, b"h\0i\0", "text/plain; charset=utf-16le", "hi"),
        (text, b'\xef\xbb\xbf{"line":"a"}', "", {"line": "a"}),
        (binary, b"\xef\xbb\xbf\xe9", "text/plain; charset=latin1", b"\xef\xbb\xbf\xe9"),
        (text, b"1", "", "1"),
        (text, b'{"line":"a"}', "", {"line": "a"}),
        (text, b'{"a":1}', "application/json", '{"a":1}'),
        (text, {b"line": b"1"}, "", {"line": "1"}),
        (binary, b'{"a":1}', "", b'{"a":1}'),
        (batch, b'{"items":1}', "", b'{"items":1}'),
        (binary, b"abcd", "", b"abcd"),
    ],
    ids=lambda each: repr(each)[:20] if not callable(each) else each.__name__,
)  # fmt: skip
def test_a_body_becomes_what_the_function_takes(function: Any, body: Any, content_type: str, value: Any) -> None:
    shape = bodies.Shape.of([Parameters(function).schema]) if function else bodies.ANYTHING
    shape = shape.item() if function is batch else shape
    records = [Record(body, headers={"content-type": content_type} if content_type else {})]
    if value is Unusable:
        with pytest.raises(value):
            bodies.decode(records, shape)
    else:
        assert bodies.decode(records, shape) == [value]


@pytest.mark.parametrize("blob", [b"abcd", b"\xff", b""])
def test_a_dead_letter_has_the_value_of_its_fields(blob: bytes) -> None:
    entry, shape = {b"id": b"7", b"n": b"7", b"blob": blob}, bodies.Shape.of([Parameters(fields).schema])
    letters = [Record(each, headers=bodies.fields_header(entry)) for each in (bodies.as_bytes(entry), b'{"n":8}')]
    assert bodies.decode(letters, shape) == [{"id": "7", "n": 7, "blob": blob}, {"n": 8}]


QUEUE = MemoryBroker()


@pytest.mark.parametrize(
    ("ends", "words"),
    [
        (("topic:a", "task:b"), "one end in a broker"),
        ((QUEUE, QUEUE), "one end in a broker"),
        (("redis:/:hush@host", "task:a"), "must be a URL, task:NAME"),
        (("nats://:hush@host", "task:a"), "Use one of amqp://"),
        (("task:a", QUEUE), "use call:NAME"),
        ((QUEUE, "task:"), "1 to 64"),
        ((QUEUE, "task:a?batch=5"), "no option 'batch'"),
        ((QUEUE, "call:a?batch=0"), "from 1 to"),
        ((QUEUE, "topic:a.#"), "'\\*\\*'"),
        ((QUEUE, "task:a", QUEUE), "name another queue"),
        ((QUEUE, "task:a", "topic:b"), "dead letters must go to a broker"),
    ],
)
def test_a_wrong_route_is_refused_with_its_remedy(ends: tuple[Any, ...], words: str) -> None:
    with pytest.raises(ValueError, match=words) as raised:
        Ends.parse(*ends)
    assert "hush" not in str(raised.value)


def whole(event: dict[str, Any]) -> None: ...
def typed(text: str = "", n: int = 0, x: float = 0, flag: bool | None = None) -> None: ...
def worded(text: str) -> None: ...


@pytest.mark.parametrize(
    ("function", "body", "arguments"),
    [
        (whole, b'{"a":1}', {"event": {"a": 1}}),
        (whole, b"{}", {"event": {}}),
        (whole, b'{"event":{"a":1}}', {"event": {"a": 1}}),
        (whole, {b"event": b'{"a":1}'}, {"event": {"a": 1}}),
        (whole, {b"event": b"click", b"a": b"1"}, {"event": {"event": "click", "a": "1"}}),
        (typed, {b"text": b"007", b"n": b"007", b"x": b".5"}, {"text": "007", "n": 7, "x": 0.5}),
        (typed, {b"flag": b"True"}, {"flag": True}),
        (typed, {b"flag": b"0"}, {"flag": False}),
        (typed, '{"n":1}'.encode("utf-8-sig"), {"n": 1}),
        (worded, '{"text":"a"}'.encode("utf-8-sig"), {"text": "a"}),
    ],
)
def test_bodies_as_other_programs_write_them_reach_the_function(function: Any, body: Any, arguments: Any) -> None:
    parameters = Parameters(function)
    shape = bodies.Shape.of([parameters.schema])
    (value,) = bodies.decode([Record(body)], shape)
    shape.check(value)
    assert parameters.read(value, None) == arguments


@pytest.mark.parametrize(
    ("one", "same", "other"),
    [
        ("redis://localhost?stream=a", "redis://127.0.0.1:6379/0?stream=a", "redis://localhost/1?stream=a"),
        ("redis://h?channel=a", "redis://h/1?channel=a", "redis://h:6380?channel=a"),
        ("amqp://h?queue=a", "amqp://h:5672/%2F?queue=a", "amqp://h/shop?queue=a"),
        ("kafka://h/a", "kafka://h:9092/a", "kafka://h/b"),
    ],
)
def test_a_place_is_recognized_with_and_without_its_defaults(one: str, same: str, other: str) -> None:
    hops = [BrokerEnd(Url.parse(each), lambda _: MemoryBroker(), True).hop for each in (one, same, other)]
    assert hops[0] == hops[1] != hops[2]
