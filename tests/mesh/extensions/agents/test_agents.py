"""Agents on the nodes of a world: found, called, streamed, drained, and gone on without."""

from __future__ import annotations

import asyncio

import pytest

from gossamer import (  # fmt: skip
    Agent,
    AnswerLost,
    BodyInvalid,
    Call,
    Conversation,
    HandlerFailed,
    NoHandler,
    NoProvider,
    ProvidersBusy,
)
from gossamer.sim import World


def translator(name: str = "translator", **options) -> Agent:
    agent = Agent(name, **options)

    @agent.capability("translate", idempotent=True)
    async def translate(text: str, to: str = "en") -> str:
        await asyncio.sleep(0.01)
        return f"{text} in {to} by {name}"

    return agent


async def outcome(call):
    """What it gives, or raises."""
    return (await asyncio.gather(call, return_exceptions=True))[0]


def test_found_on_all_nodes_and_called_from_each(world: World, mesh) -> None:
    mesh[0].node.add(translator(tags=["text"], type="compute"))
    world.run_until(lambda: all(each.node.agents("translate") for each in mesh), within=0.2)
    for each in mesh:
        (found,) = each.node.agents()
        assert (found.name, found.node.name, found.type, found.tags) == (
            "translator",
            mesh[0].name,
            "compute",
            ("text",),
        )
        assert (found.state, found.ready, found.stale, found.age_s) == ("active", True, False, 0.0)
        assert world.run(each.node.call("translate", {"text": "tea"})) == "tea in en by translator"
        assert each.node.agents(tag="text") and not each.node.agents(tag="image") and not each.node.agents(type="x")


def test_a_caller_hears_what_is_wrong(world: World, mesh) -> None:
    agent = mesh[0].node.add(translator())

    @agent.capability("fail")
    async def fail() -> None:
        raise ValueError("out of tea")

    with pytest.raises(ValueError, match="already"):
        agent.capability("fail")(fail)
    mesh[1].node.add(Agent("empty"))
    world.run_for(0.5)
    caller = mesh[2].node
    with pytest.raises(BodyInvalid, match=r"\$\.text"):
        world.run(caller.call("translate", {"text": 3}))
    with pytest.raises(NoProvider, match="'nothing'"):
        world.run(caller.call("nothing"))
    with pytest.raises(NoProvider, match="'other'"):
        world.run(caller.call("translate", {"text": "a"}, namespace="other"))


def test_a_failing_function_harms_no_other(world: World, mesh) -> None:
    agent = Agent("worker")

    @agent.capability("fail")
    async def fail() -> None:
        raise ValueError("out of tea")

    @agent.capability("work")
    def work() -> str:
        return "done"

    mesh[0].node.add(agent)
    world.run_for(0.5)
    for _ in range(3):
        with pytest.raises(HandlerFailed, match="out of tea"):
            world.run(mesh[1].node.call("fail"))
    assert world.run(mesh[1].node.call("work")) == "done", "a plain function runs too"


def test_a_call_in_flight_goes_on_elsewhere_when_its_node_is_killed(world: World, mesh) -> None:
    started = []

    def slow(name: str) -> Agent:
        agent = Agent(name)

        @agent.capability("work", idempotent=True)
        async def work() -> str:
            started.append(name)
            await asyncio.sleep(5.0)
            return name

        @agent.capability("once")
        async def once() -> str:
            return await work()

        return agent

    for each, name in zip(mesh[:2], "ab", strict=True):
        each.node.add(slow(name))
    world.run_for(0.5)
    for capability in ("work", "once"):
        started.clear()
        call = world.start(outcome(mesh[2].node.call(capability)))
        world.run_until(lambda: bool(started), within=1.0)
        victim = mesh["ab".index(started[0])]
        victim.kill()
        world.run_for(8.0)
        if capability == "work":
            assert call.result() == ({"a", "b"} - {started[0]}).pop()
            victim.restart()
            victim.node.add(slow(started[0]))
            world.run_for(2.0)
        else:
            assert isinstance(call.result(), AnswerLost), "it may have run, and is not run again unasked"


def test_a_dead_nodes_agents_get_no_calls_and_leave_the_list(world: World, mesh) -> None:
    for each, name in zip(mesh[:2], "ab", strict=True):
        each.node.add(translator(name))
    world.run_for(0.5)
    mesh[0].kill()
    killed = world.now
    world.run_for(1.0)
    caller = mesh[2].node
    for _ in range(20):
        assert world.run(caller.call("translate", {"text": "tea"})).endswith("by b")
    gone, _ = caller.agents()
    assert (gone.name, gone.state, gone.stale) == ("a", "disconnected", True)
    assert gone.age_s == pytest.approx(world.now - killed, abs=0.1)
    world.run_for(601.0)
    assert [each.name for each in caller.agents()] == ["b"]


def test_an_agent_that_left_is_not_listed(world: World, mesh) -> None:
    mesh[0].node.add(translator())
    world.run_for(0.5)
    mesh[0].stop()
    world.run_for(0.5)
    assert not mesh[1].node.agents()


def test_a_full_provider_refuses_and_the_next_one_is_asked(world: World, mesh) -> None:
    for each, name in zip(mesh[:2], "ab", strict=True):
        each.node.add(translator(name, max_concurrency=1))
    world.run_for(0.5)

    async def crowd(size: int) -> list:
        calls = (mesh[2].node.call("translate", {"text": "tea"}) for _ in range(size))
        return await asyncio.gather(*calls, return_exceptions=True)

    assert {answer[-1] for answer in world.run(crowd(2))} == {"a", "b"}
    answers = world.run(crowd(3))
    (refused,) = [each for each in answers if isinstance(each, Exception)]
    assert isinstance(refused, ProvidersBusy) and "limit of open calls" in str(refused)


def test_map_spreads_a_list_and_keeps_its_order(world: World, mesh) -> None:
    workers = set()

    def squares(name: str) -> Agent:
        agent = Agent(name, max_concurrency=4)

        @agent.capability("square", idempotent=True)
        async def square(numbers: list[int]) -> list[int]:
            workers.add(name)
            await asyncio.sleep(0.05)
            return [each * each for each in numbers]

        return agent

    for each, name in zip(mesh[:2], "ab", strict=True):
        each.node.add(squares(name))
    world.run_for(0.5)
    told = []
    call = world.start(
        mesh[2].node.call_each("square", range(1000), batch=10, progress=lambda done, total: told.append((done, total)))
    )
    world.run_for(0.2)
    mesh[0].kill()
    world.run_until(call.done, within=20.0)
    assert call.result() == [each * each for each in range(1000)]
    assert workers == {"a", "b"} and told[-1] == (1000, 1000)


def test_streams_end_with_their_reader(world: World, mesh) -> None:
    agent, ended = Agent("counter"), []

    @agent.capability("count")
    async def count(n: int):
        try:
            for each in range(n):
                yield each
        finally:
            ended.append(n)

    mesh[0].node.add(agent)
    world.run_for(0.5)

    async def read(n: int, most: int, *, closes: bool = True) -> list[int]:
        found, items = [], mesh[1].node.call("count", n, stream=True)
        async for each in items:
            found.append(each)
            if len(found) == most:
                break
        if closes:
            await items.aclose()
            assert [each async for each in items] == []
        return found

    assert world.run(read(5, 99)) == [0, 1, 2, 3, 4]
    assert world.run(read(10**6, 3)) == [0, 1, 2]
    world.run_until(lambda: ended == [5, 10**6], within=5.0)
    assert world.run(read(10**7, 3, closes=False)) == [0, 1, 2]
    world.run_until(lambda: ended == [5, 10**6, 10**7], within=5.0)
    with pytest.raises(BodyInvalid, match=r"\$\.n"):
        world.run(read("many", 1))  # type: ignore[arg-type]


@pytest.mark.parametrize("items", [[], [3], [3, 4]])
def test_a_stream_that_does_not_begin_as_an_agents_is_an_error(world: World, mesh, items: list[int]) -> None:
    mesh[0].node.add(Agent("odd"))

    @mesh[0].node.on("default/odd/count")
    async def count(request):
        for each in items:
            yield each

    world.run_for(0.5)

    async def read() -> list[int]:
        return [each async for each in mesh[1].node.call("count", agent="odd", stream=True)]

    with pytest.raises(HandlerFailed, match="malformed response"):
        world.run(read())


def test_functions_are_called_by_the_name_of_their_agent(world: World, mesh) -> None:
    for each, name in zip(mesh[:2], ("left", "right"), strict=True):
        agent = translator(name)

        @agent.on("ping")
        async def ping(who: str, name=name) -> str:
            return f"{name} greets {who}"

        each.node.add(agent)
    world.run_for(0.5)

    async def call(function: str, arguments: dict, agent: str | None) -> str:
        return await mesh[2].node.call(function, arguments, agent=agent)

    for name in ("left", "right"):
        assert world.run(call("ping", {"who": "me"}, name)) == f"{name} greets me"
        assert world.run(call("translate", {"text": "hello"}, name)) == f"hello in en by {name}"
    with pytest.raises(BodyInvalid, match=r"\$\.who"):
        world.run(call("ping", {"who": 3}, "left"))
    with pytest.raises(NoProvider, match="offers 'ping'"):
        world.run(call("ping", {"who": "me"}, None))
    with pytest.raises(NoProvider, match="named 'middle'"):
        world.run(call("ping", {"who": "me"}, "middle"))
    with pytest.raises(NoHandler, match="pong"):
        world.run(call("pong", {}, "left"))


def test_a_pool_has_the_calls_and_free_places_of_all_its_agents(world: World, mesh) -> None:
    for each, limit in zip(mesh, (1, 2, None), strict=True):
        each.node.add(translator(each.name, max_concurrency=limit))
    mesh[0].node.add(Agent("silent"))
    team = mesh[1].node.namespace()
    world.run_until(lambda: len(team.agents("translate")) == 3, within=1.0)
    call = world.start_in(mesh[0], mesh[0].node.call("translate", {"text": "tea"}, agent=mesh[0].name))
    world.run_for(0.005)
    (pool,) = world.run(team.pools())
    assert (pool.capability, pool.size, pool.ready, pool.running, pool.free) == ("translate", 3, 3, 1, 0 + 2 + 64)
    world.run_until(call.done, within=1.0)
    mesh[2].kill()
    world.run_for(1.0)
    (pool,) = world.run(team.pools())
    assert (pool.size, pool.ready, pool.running, pool.free) == (3, 2, 0, 1 + 2)


def test_drained_agents_finish_and_take_no_others(world: World, mesh) -> None:
    for each, name in zip(mesh[:2], "ab", strict=True):
        each.node.add(translator(name))
    world.run_for(0.5)
    from gossamer.mesh.extensions.agents.wire import DRAIN

    caller = mesh[2].node
    assert world.run(caller.request(mesh[0].name, DRAIN, True)) is True
    world.run_for(0.5)
    assert [each.state for each in caller.agents()] == ["maintenance", "active"]
    assert all(world.run(caller.call("translate", {"text": "x"})).endswith("by b") for _ in range(10))
    assert any("maintenance" in row["reason"] for row in caller.explain_call("translate"))
    world.run(caller.request(mesh[0].name, DRAIN, False))
    world.run_for(0.5)
    assert [each.state for each in caller.agents()] == ["active", "active"]


def test_warm_and_ready_before_the_first_call(world: World, mesh) -> None:
    agent, is_well, log = translator(), [True], []

    @agent.warmup
    async def load() -> None:
        log.append("warm")
        await asyncio.sleep(3.0)

    @agent.on_start
    async def start() -> None:
        log.append("start")

    @agent.ready
    def ready() -> bool:
        return is_well[0]

    @agent.every(1.0)
    async def tick() -> None:
        log.append("tick")
        if log.count("tick") == 2:
            raise ValueError("a bad day")

    mesh[0].node.add(agent)
    world.run_for(1.0)
    with pytest.raises(ProvidersBusy, match="not ready"):
        world.run(mesh[1].node.call("translate", {"text": "x"}))
    world.run_for(3.0)
    assert world.run(mesh[1].node.call("translate", {"text": "x"}))
    assert log[0] == "warm" and "start" in log
    is_well[0] = False
    world.run_for(6.0)
    (found,) = mesh[1].node.agents()
    assert found.state == "active" and not found.ready
    assert log.count("tick") > 3, "a loop that raised goes on"


def test_a_conversation_stays_with_its_agent_and_survives_it(world: World, mesh) -> None:
    def chat(name: str) -> Agent:
        agent = Agent(name)

        @agent.capability("chat", idempotent=True)
        async def chat(text: str, call: Call) -> list:
            turns = [*(call.saved or []), text]
            call.save(turns)
            return [name, call.conversation, turns]

        return agent

    for each, name in zip(mesh[:2], "ab", strict=True):
        each.node.add(chat(name))
    world.run_for(0.5)
    talk, other = Conversation(), Conversation()
    caller = mesh[2].node
    answers = [world.run(caller.call("chat", text, conversation=talk)) for text in "123"]
    assert len({name for name, *_ in answers}) == 1 and answers[-1][1:] == [talk.id, ["1", "2", "3"]]
    assert world.run(caller.call("chat", "x", conversation=other))[2] == ["x"]
    mesh["ab".index(answers[0][0])].kill()
    world.run_for(1.0)
    name, _, turns = world.run(caller.call("chat", "4", conversation=talk))
    assert name != answers[0][0] and turns == ["1", "2", "3", "4"]


@pytest.mark.parametrize("space", ["mesh.providers", "mesh.agents"])
def test_only_a_nodes_own_word_counts(world: World, mesh, space: str) -> None:
    """Another member writes a record in its name: it is not listed, and the node writes its own again."""
    mesh[0].node.add(translator())
    world.run_for(0.5)
    record = mesh[1].node.space(space).register(str(mesh[0].node.id))
    record.set([{"name": "impostor", "is_ready": True}])
    mesh[1].node.space(space).register(str(mesh[2].node.id)).set([{"name": "impostor", "is_ready": True}])
    world.run_for(3.0)
    for each in mesh:
        assert [found.name for found in each.node.agents()] == ["translator"]


def test_a_malformed_call_is_refused_before_its_function_runs(world: World, mesh) -> None:
    ran = []
    agent = Agent("odd")
    agent.capability("count")(lambda: ran.append(True))
    mesh[0].node.add(agent)
    world.run_for(0.5)
    with pytest.raises(HandlerFailed, match="malformed agent call"):
        world.run(mesh[1].node.request(mesh[0].node.id, "default/odd/count", 7))
    assert not ran
