"""The examples with a language model: offline, and with a small server that speaks the OpenAI protocol."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest
from aiohttp import web
from aiohttp.test_utils import TestServer

ROOT = Path(__file__).resolve().parents[4]
GOSSAMER = [sys.executable, "-m", "gossamer"]


@pytest.fixture
def home(tmp_path, request):
    around = {name: value for name, value in os.environ.items() if not name.startswith("OPENAI_")}
    mesh = f"t{abs(hash(request.node.name)) % 10**9}"
    return {**around, "PYTHONPATH": str(ROOT), "XDG_STATE_HOME": str(tmp_path), "QUESTIONS_MESH": mesh}


def run(*arguments: str, env: dict[str, str]) -> subprocess.Popen[str]:
    return subprocess.Popen(arguments, env=env, cwd=ROOT, stdout=subprocess.PIPE, text=True)


async def test_a_model_that_speaks_the_openai_protocol(home, monkeypatch) -> None:
    asked = []

    async def complete(request: web.Request) -> web.StreamResponse:
        asked.append((request.headers.get("Authorization"), await request.json()))
        if asked[-1][1]["messages"][0]["content"] == "fail":
            return web.json_response({"error": {"message": "no credit"}}, status=402)
        response = web.StreamResponse(headers={"Content-Type": "text/event-stream"})
        await response.prepare(request)
        await response.write(b": still working\n\nevent: message\n")
        for each in ("Hel", "lo ", None):
            delta = {"content": each} if each else {}
            await response.write(f"data: {json.dumps({'choices': [{'delta': delta}]})}\n\n".encode())
        ends = {"cut": b"", "overload": b'data: {"error": {"message": "overloaded"}}\n\n'}
        await response.write(ends.get(asked[-1][1]["messages"][0]["content"], b"data: [DONE]\n\n"))
        return response

    app = web.Application()
    app.router.add_post("/v1/chat/completions", complete)
    async with TestServer(app) as server:
        monkeypatch.setenv("OPENAI_BASE_URL", str(server.make_url("/v1/")))
        monkeypatch.setenv("OPENAI_API_KEY", "key")
        monkeypatch.syspath_prepend(ROOT / "examples/questions")
        import model

        assert await model.answer("Hi?") == "Hello"
        assert asked[0][0] == "Bearer key" and asked[0][1]["stream"] is True
        with pytest.raises(model.Fatal, match=r"402.*no credit"):
            await model.answer("fail")
        for question, error in {"cut": "no complete", "overload": "overloaded"}.items():
            with pytest.raises(RuntimeError, match=error):
                await model.answer(question)


@pytest.mark.slow
def test_the_research_crew_streams_a_report(home) -> None:
    crew = run(*GOSSAMER, "run", "examples/research/crew.toml", "--mesh", home["QUESTIONS_MESH"], env=home)
    try:
        assert crew.stdout is not None
        seen = 0
        for line in crew.stdout:
            seen += line.startswith("editor") and "alive:" in line
            if seen == 2:
                break
        asked = [*GOSSAMER, "call", "report", '{"topic": "tea"}', "--stream", "--data", "editor"]
        while not (told := run(*asked, env=home).communicate()[0]):
            pass  # the agents' records are on their way
        assert "## Where does tea come from?" in told and "A good question" in told
    finally:
        crew.terminate()
        crew.communicate()
