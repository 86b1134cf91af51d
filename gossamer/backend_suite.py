"""The conformance tests for backends. To run them on your own:

pytest -p gossamer.backend_suite --pyargs gossamer.backend_suite --backend package:Class

``Class()`` is the backend. If it has ``spawn_local_agent``, that gets an ``Agent``; else ``register_endpoint`` gets an
``async`` function of a ``Turn`` as the address. docs/integrations/protocol-backends.md has an example.

These tests run under the user's pytest settings, so they must not rely on ours, such as ``asyncio_mode``.
"""

import asyncio
import sys
from collections.abc import AsyncIterator
from importlib import import_module
from typing import Any

import pytest
import pytest_asyncio

from gossamer.mesh.extensions.agents.agent import Agent
from gossamer.mesh.integrations.gateway.backends.base import Backend, NoEndpoint, NotAMessage, NotSupported, Turn
from gossamer.mesh.integrations.gateway.backends.remote import Remote
from gossamer.mesh.messaging.content.part import Part
from gossamer.transport.tasks import cancel_and_wait

PARTNER = "partner"


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--backend", metavar="PACKAGE:CLASS", help="the backend that the suite of gossamer tests")


@pytest_asyncio.fixture
async def backend(request: pytest.FixtureRequest) -> AsyncIterator[Backend]:
    """The backend that ``--backend`` names."""
    target = request.config.getoption("--backend", default=None)
    if not target:
        pytest.skip("needs --backend package:Class")
    module, _, name = target.partition(":")
    if not module or not name:
        pytest.fail(f"--backend must have the form package:Class, got {target!r}", pytrace=False)
    # The command `pytest` does not search the current directory. It comes last, so it hides no installed package.
    directory = str(request.config.invocation_params.dir)
    if directory not in sys.path:
        sys.path.append(directory)
    made = getattr(import_module(module), name)()
    yield made
    await made.close()


def partner() -> Agent:
    """An agent that echoes its input and its conversation. It fails on "fail", and hangs on "hang"."""
    agent = Agent(PARTNER)

    @agent.capability("talk")
    async def talk(parts: list[Part], context_id: str = "") -> str:
        return await heard(parts, context_id)

    return agent


async def heard(parts: Any, context: str) -> str:
    texts = [each.text or "" for each in parts]
    if "fail" in texts:
        raise ValueError("out of tea")
    if "hang" in texts:
        await asyncio.Event().wait()
    return f"{context}: {' | '.join(texts)}"


@pytest_asyncio.fixture
async def talk(backend: Any) -> Any:
    """Return a function that starts a conversation with the partner."""
    if hasattr(backend, "spawn_local_agent"):
        await backend.spawn_local_agent(partner())
    else:

        async def answer(turn: Turn) -> str:
            return await heard(turn.parts, turn.context)

        await backend.register_endpoint(PARTNER, answer)
    return lambda context="c1": Remote(backend, PARTNER, context)


@pytest.mark.asyncio
async def test_an_answer_has_one_shape(talk: Any) -> None:
    reply = await talk().reply("hello")
    assert (reply.text, reply.error, reply.asks) == ("c1: hello", "", False)
    assert [each.text for each in reply.parts] == ["c1: hello"]


@pytest.mark.asyncio
async def test_an_unknown_agent_is_reported(backend: Backend, talk: Any) -> None:
    with pytest.raises(NoEndpoint, match="nobody"):
        await backend.connect("nobody")
    reply = await Remote(backend, "nobody", "c1").reply("hello")
    assert "nobody" in reply.error and reply.text == ""
    assert not await backend.health_check("nobody")
    assert await backend.health_check(PARTNER)


@pytest.mark.asyncio
async def test_an_error_ends_one_turn_only(talk: Any) -> None:
    remote = talk()
    reply = await remote.reply("fail")
    assert "out of tea" in reply.error and reply.text == "" and not reply.parts
    assert (await remote.reply("hello")).text == "c1: hello"


@pytest.mark.asyncio
async def test_what_was_observed_goes_with_the_next_turn_once(talk: Any) -> None:
    remote = talk()
    await remote.observe("one")
    await remote.observe(["two", Part(text="three")])
    assert (await remote.reply("four")).text == "c1: one | two | three | four"
    assert (await remote.reply("five")).text == "c1: five"


@pytest.mark.asyncio
async def test_two_conversations_are_never_mixed(talk: Any) -> None:
    one = talk("c1")
    other = talk("c2")
    await one.observe("mine")
    replies = await asyncio.gather(other.reply("a"), one.reply("b"), other.reply("c"))
    assert [each.text for each in replies] == ["c2: a", "c1: mine | b", "c2: c"]


@pytest.mark.asyncio
async def test_an_interrupted_agent_learns_of_it(talk: Any) -> None:
    remote = talk()
    stream = remote.reply_stream("hang")
    waiting = asyncio.ensure_future(anext(stream))
    done, _ = await asyncio.wait((waiting,), timeout=0.2)
    assert not done
    await cancel_and_wait([waiting])
    await stream.aclose()
    assert "interrupted" in (await remote.reply("hello")).text
    assert (await remote.reply("again")).text == "c1: again"


@pytest.mark.asyncio
async def test_a_stream_ends_with_the_whole_reply(talk: Any) -> None:
    *_, last = [each async for each in talk().reply_stream("hello")]
    assert last.text == "c1: hello"


@pytest.mark.asyncio
async def test_what_is_no_message_is_not_sent(talk: Any) -> None:
    with pytest.raises(NotAMessage, match="int"):
        await talk().reply(3)
    with pytest.raises(NotSupported, match="structure"):
        await talk().reply("hello", structure=dict)
