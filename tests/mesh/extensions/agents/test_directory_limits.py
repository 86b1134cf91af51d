"""``add`` refuses an agent that other nodes could not read, since that would hide all agents of its node."""

from __future__ import annotations

import pickle
from typing import Any

import pytest

from gossamer import Agent, Node
from gossamer.mesh.extensions.agents import records
from gossamer.sim import World


def agent(name: str = "odd", capabilities: int = 1, tasks: int = 0, doc: str = "", **options: Any) -> Agent:
    async def one() -> int:
        return 1

    one.__doc__, offer = doc, options.pop("offer", {})
    made = Agent(name, **options)
    for number in range(capabilities):
        made.capability(f"c{number}", **offer)(one)
    for number in range(tasks):
        made.task(f"t{number}")(one)
    return made


REFUSED: tuple[tuple[dict[str, Any], str], ...] = (
    ({"capabilities": 257}, "257 capabilities"),
    ({"tasks": 257}, "257 tasks"),
    ({"type": "x" * 65}, "type"),
    ({"tags": [""]}, "tags"),
    ({"tags": [1]}, "tags"),
    ({"tags": ["x"] * 65}, "tags"),
    ({"tags": [object()]}, "object"),
    ({"callers": ["x" * 65]}, "callers"),
    ({"max_concurrency": 1 << 64}, "Correct this value"),
    ({"offer": {"version": "x" * 65}}, "version"),
    ({"offer": {"idempotent": 1}}, "idempotent"),
    ({"capabilities": 100, "doc": "語" * 1000}, "bytes"),
)


def test_an_agent_that_members_could_not_read_is_refused_and_hides_no_other(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(records, "AGENTS_MAX", 2)
    with World(seed=1) as world:
        reader, running = (each.node for each in world.spawn(2))
        for node in (running, Node(listen="127.0.0.1:0", discovery=False)):
            node.add(agent("first"))
            for options, words in REFUSED:
                with pytest.raises(ValueError, match=f"'odd' was not added.*{words}"):
                    node.add(agent(**options))
            node.add(agent("full", capabilities=256, tags=["x" * 64] * 64))
            with pytest.raises(ValueError, match="at most 2 agents"):
                node.add(agent())
        world.run_for(3)
        assert [each.name for each in reader.agents()] == ["first", "full"]


@pytest.mark.parametrize(
    ("has", "decorator", "options", "words"),
    [
        ({"capabilities": 256}, "capability", {}, "257 capabilities"),
        ({"tasks": 256}, "task", {}, "257 tasks"),
        ({}, "capability", {"version": "x" * 65}, "version"),
        ({}, "capability", {"tags": ["語" * 64] * 64}, "bytes"),
    ],
)
def test_a_function_that_is_decorated_after_add_has_the_same_limits(
    has: dict[str, Any], decorator: str, options: dict[str, Any], words: str
) -> None:
    node = Node(listen="127.0.0.1:0", discovery=False)
    node.add(agent("other", capabilities=81 if words == "bytes" else 1, doc="語" * 1000))
    late = node.add(agent(**has))
    before = late.entry()
    with pytest.raises(ValueError, match=f"'more' was not added to the agent 'odd'.*{words}"):
        getattr(late, decorator)("more", **options)(lambda: 1)
    assert late.entry() == before


def seven() -> int:
    return 7


def test_a_running_node_serves_what_is_decorated_after_add() -> None:
    with Node(listen="127.0.0.1:0", discovery=False) as node:  # it runs in another thread
        late = node.add(agent(tasks=1))
        late.capability("more")(seven)
        late.task("later")(lambda: 8)
        assert (node.call("more"), node.call("c0")) == (7, 1)
        assert (node.submit("later").result(), node.submit("t0").result()) == (8, 1)


async def test_an_agent_of_a_node_can_be_pickled() -> None:
    async with Node(listen="127.0.0.1:0", discovery=False) as node:
        late = node.add(Agent("late"))
        copy = pickle.loads(pickle.dumps(late))
        assert copy.entry() == late.entry() and not copy.added_to
        late.capability("more")(seven)
        assert await node.call("more") == 7
