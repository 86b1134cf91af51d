"""The pages about frameworks: their code runs on nodes, with a small server that speaks the OpenAI protocol."""

from __future__ import annotations

import asyncio
import importlib.util
import json
from pathlib import Path
from typing import Any

import pytest
from aiohttp import web
from aiohttp.test_utils import TestServer

from gossamer import Agent, Conversation, Node, TaskFailed
from gossamer.mesh.extensions.agents.cli.program import agents_in
from tests.test_docs import ROOT, blocks

PAGES = {"pydantic-ai": "pydantic_ai", "openai-agents": "agents", "langgraph": "langgraph"}
INSTALL = "pip install '.[frameworks]'"
REQUESTS = web.AppKey("requests", list)


def completion(request: dict[str, Any]) -> dict[str, Any]:
    """Asks for a tool first if there is one, and then says what it got, and how many turns there were."""
    messages = request["messages"]
    if request.get("tools") and messages[-1]["role"] != "tool":
        function = {"name": "translate", "arguments": json.dumps({"text": "hello", "to": "fr"})}
        call = {"id": f"call{len(messages)}", "type": "function", "function": function}
        return {"role": "assistant", "content": None, "tool_calls": [call]}
    turns = sum(each["role"] == "user" for each in messages)
    return {"role": "assistant", "content": f"{messages[-1]['content']}, turn {turns}"}


async def complete(request: web.Request) -> web.StreamResponse:
    asked = await request.json()
    request.app[REQUESTS].append(asked)
    message = completion(asked)
    if not asked.get("stream"):
        choice = {"index": 0, "message": message, "finish_reason": "tool_calls" if "tool_calls" in message else "stop"}
        usage = {"prompt_tokens": 1, "completion_tokens": 1, "total_tokens": 2}
        return web.json_response(
            {"id": "1", "object": "chat.completion", "created": 1, "model": "m", "choices": [choice], "usage": usage}
        )
    response = web.StreamResponse(headers={"Content-Type": "text/event-stream"})
    await response.prepare(request)
    await response.write(f"data: {json.dumps({'choices': [{'delta': message}]})}\n\ndata: [DONE]\n\n".encode())
    return response


@pytest.fixture
async def model(monkeypatch):
    """A server on this machine instead of a model, and nothing that is reported to others."""
    app = web.Application()
    app[REQUESTS] = []
    app.router.add_post("/v1/chat/completions", complete)
    async with TestServer(app) as server:
        monkeypatch.setenv("OPENAI_BASE_URL", str(server.make_url("/v1")))
        monkeypatch.setenv("OPENAI_API_KEY", "key")
        monkeypatch.setenv("OPENAI_AGENTS_DISABLE_TRACING", "1")
        monkeypatch.setenv("LANGSMITH_TRACING", "false")
        yield server


def translator() -> Agent:
    agent = Agent("translator")

    @agent.capability("translate", idempotent=True)
    async def translate(text: str, to: str) -> str:
        return f"{text} in {to}"

    return agent


def program_of(page: str, folder: Path) -> Path:
    if importlib.util.find_spec(PAGES[page]) is None:
        pytest.skip(f"{page} is not installed: {INSTALL}")
    (code,) = (text for _, text in blocks("docs/integrations/agent-frameworks.md") if f"\nfrom {PAGES[page]}" in text)
    file = folder / code.split("\n")[0].removeprefix("# ")
    file.write_text(code, encoding="utf-8")
    return file


@pytest.mark.parametrize("page", PAGES)
async def test_the_code_of_the_page_runs(page: str, model, tmp_path: Path, monkeypatch) -> None:
    file = program_of(page, tmp_path)
    common: dict[str, Any] = {"secret": "s" * 32, "mesh": f"f-{page}", "listen": "127.0.0.1:0", "discovery": False}
    async with Node("one", **common) as one, Node("two", bootstrap=one.addresses, **common) as two:
        one.add(translator())
        for agent in (*agents_in(file), *agents_in(ROOT / "examples/questions/worker.py")):
            two.add(agent)
        await one.wait_for_members(2, timeout=30)
        while len(one.agents()) < 3 or not two.agents("translate"):  # noqa: ASYNC110
            await asyncio.sleep(0)
        if page == "langgraph":
            assert await one.call("article", {"topic": "tea"}) == "What is tea?, turn 1 in fr"
            return
        if page == "pydantic-ai":
            task = await one.submit("assist", "What is hello in French?")
            assert await task == "hello in fr, turn 1"
            return
        talk = Conversation()
        assert await one.call("assist", "What is hello in French?", conversation=talk) == "hello in fr, turn 1"
        assert await one.call("assist", "Again?", conversation=talk) == "hello in fr, turn 2"


async def test_pydantic_ai_continues_after_a_restart_without_asking_the_model_again(model, tmp_path: Path) -> None:
    (assistant,) = agents_in(program_of("pydantic-ai", tmp_path))
    options: dict[str, Any] = {"listen": "127.0.0.1:0", "discovery": False, "data": tmp_path / "data"}
    async with Node("one", **options) as node:
        node.add(assistant)  # the tool fails, since no agent translates yet
        task = await node.submit("assist", "What is hello in French?")
        with pytest.raises(TaskFailed, match="translate"):
            await task
    async with Node("one", **options) as node:
        node.add(translator())
        node.add(assistant)
        task = node.task(task.id)
        await task.retry()
        assert await task == "hello in fr, turn 1"
    assert [request["messages"][-1]["role"] for request in model.app[REQUESTS]] == ["user", "tool"]
