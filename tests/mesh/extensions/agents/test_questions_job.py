"""`examples/questions`: its coordinator among bad workers in the simulator, its files, and its command."""

from __future__ import annotations

import asyncio
import importlib
import json
import os
import subprocess
import sys
import time
import urllib.request
from collections import Counter
from collections.abc import Iterator
from contextlib import suppress
from email.utils import formatdate
from pathlib import Path
from random import Random
from types import SimpleNamespace

import pytest
from aiohttp import web

from gossamer import Agent, Node
from gossamer.sim import World
from tests.lan.lan import free_ports

ROOT = Path(__file__).resolve().parents[4]
EXAMPLE = ROOT / "examples/questions"
SLOTS = 4
ANSWER_S = 2.0  # on average, at a healthy worker


@pytest.fixture
def example(monkeypatch) -> Iterator[SimpleNamespace]:
    monkeypatch.syspath_prepend(EXAMPLE)
    names = ("files", "coordinator", "model", "worker")
    yield SimpleNamespace(**{name: importlib.import_module(name) for name in names})
    for name in names:
        del sys.modules[name]


def records(path: Path) -> list[dict[str, str]]:
    return [json.loads(line) for line in path.read_bytes().splitlines()]


def run_job(example: SimpleNamespace, path: Path, seed: int, count: int) -> tuple[float, float]:
    """Returns the broken worker's share of the calls, and the time relative to that of two healthy workers alone."""
    rng = Random(seed)
    durations = {f"What is {number}?": ANSWER_S * rng.uniform(0.5, 1.5) for number in range(count)}
    alone_s = sum(durations.values()) / (2 * SLOTS)
    calls, ended = Counter[str](), list[float]()

    def worker(name: str):
        agent = Agent("worker", max_concurrency=SLOTS)

        @agent.capability("answer", idempotent=True)
        async def answer(question: str) -> str:
            calls[name] += 1
            if name == "broken":
                raise FileNotFoundError("model.bin")
            await asyncio.sleep(durations[question] * (10 if name == "slow" else 1))
            return question.upper()

        async def main() -> None:
            async with Node(name, secret="the secret of this job", data="data") as node:
                node.add(agent)
                await asyncio.Event().wait()

        return main

    async def coordinate() -> None:
        async with Node("coordinator", secret="the secret of this job", data="data") as node:
            await example.coordinator.answer_all(node, [*durations], example.files.AnswersFile(path))
            ended.append(world.now)

    with World(seed=seed, share=[path.parent]) as world:
        workers = {name: world.host(name, worker(name)) for name in ("one", "two", "broken", "slow", "killed")}
        world.run_for(3)
        began = world.now
        coordinator = world.host("coordinator", coordinate)
        faults = [workers["killed"].kill, coordinator.kill, coordinator.crash]
        rng.shuffle(faults)
        for fault in faults:
            world.run_for(alone_s * rng.uniform(0.02, 0.18))
            assert not ended
            fault()
            if not coordinator.alive:
                world.run_for(1)
                coordinator.restart()
        world.run_until(lambda: bool(ended), within=3 * alone_s)
    assert records(path) == [{"question": question, "answer": question.upper()} for question in durations]
    assert calls["broken"] > 0
    return calls["broken"] / calls.total(), (ended[0] - began) / alone_s


@pytest.mark.timeout(2400)
@pytest.mark.parametrize(
    "seed", [pytest.param(seed, marks=pytest.mark.slow if seed == 0 else pytest.mark.soak) for seed in range(200)]
)
def test_a_thousand_questions_are_answered_once_among_bad_workers(example, tmp_path: Path, seed: int) -> None:
    broken_share, relative_time = run_job(example, tmp_path / "answers.jsonl", seed, 1000)
    assert broken_share < 0.1
    assert relative_time <= 1.5


@pytest.mark.parametrize("form", ["seconds", "date", "no header", "wrong key"])
def test_a_rate_limit_fails_no_question_and_a_wrong_key_fails_soon(example, tmp_path, monkeypatch, form) -> None:
    monkeypatch.setattr(example.model, "base_url", lambda: "http://api:8000/v1")
    questions = [f"What is {number}?" for number in range(6)]
    refused, ended = [], []

    async def complete(request):
        if form == "wrong key":
            return web.Response(status=401)
        left_s = 40 - world.now
        if left_s <= 0:
            return web.json_response({"choices": [{"message": {"content": "tea"}}]})
        refused.append(world.now)
        header = {"seconds": str(int(left_s) + 1), "date": formatdate(time.time() + left_s + 1, usegmt=True)}.get(form)
        return web.Response(status=429, headers={"Retry-After": header} if header else {})

    async def serve() -> None:
        runner = web.ServerRunner(web.Server(complete))
        await runner.setup()
        await web.TCPSite(runner, port=8000).start()
        await asyncio.Event().wait()

    async def coordinate() -> None:
        async with Node("coordinator", secret="the secret of this job", data="data") as node:
            node.add(example.worker.agent)
            await example.coordinator.answer_all(node, questions, example.files.AnswersFile(tmp_path / "answers"))
            ended.append(world.now)

    with World(seed=1, share=[tmp_path]) as world:
        world.host("api", serve)
        world.host("coordinator", coordinate)
        world.run_until(lambda: bool(ended), within=60)
    written = records(tmp_path / "answers")
    if form == "wrong key":
        assert ["401" in record["error"] for record in written] == [True] * 6
    else:
        assert [record.get("answer") for record in written] == ["tea"] * 6
        assert (0 < len(refused) <= SLOTS) == (form != "no header")


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-16-le", "utf-16-be", "utf-32"])
@pytest.mark.parametrize("line_end", ["\n", "\r\n", "\r"])
def test_questions_are_read_however_they_were_saved(example, tmp_path: Path, encoding: str, line_end: str) -> None:
    file = tmp_path / "questions.txt"
    file.write_bytes(line_end.join(["Was ist Käse? ", "", "\t茶とは?", "Was ist Käse?"]).encode(encoding))
    assert example.files.read_questions(file) == ["Was ist Käse?", "茶とは?", "Was ist Käse?"]


@pytest.mark.parametrize(
    ("content", "cause"),
    [(b"Tea?\nK\xe4se?", "line 2: this is not UTF-8"), (b"PK\x03\x04\x14\x00", "not a text"), (b" \n", "no questions")],
)
def test_an_unusable_file_of_questions_is_refused(example, tmp_path: Path, content: bytes, cause: str) -> None:
    (tmp_path / "questions.txt").write_bytes(content)
    with pytest.raises(example.files.BadFile, match=cause):
        example.files.read_questions(tmp_path / "questions.txt")


def test_a_run_continues_wherever_the_file_of_answers_was_cut(example, tmp_path: Path) -> None:
    path, questions = tmp_path / "answers.jsonl", ["Tea?", "Käse?", "Tea?", "Rain?"]
    first = example.files.AnswersFile(path)
    first.add("Rain?", error="no credit")
    for question in reversed(questions[:3]):
        first.add(question, answer="ja")
    content = path.read_bytes()
    for length in range(len(content) + 1):
        path.write_bytes(content[:length])
        answers = example.files.AnswersFile(path)
        for question in answers.resume(questions):
            answers.add(question.text, answer="ja")
        answers.sort(questions)
        assert records(path) == [{"question": question, "answer": "ja"} for question in questions]


@pytest.mark.parametrize("content", ["What is tea?", "What is tea?\n", '{"What is tea?": "A drink."}'])
def test_another_file_is_not_overwritten_with_answers(example, tmp_path: Path, content: str) -> None:
    (tmp_path / "notes.txt").write_text(content)
    with pytest.raises(example.files.BadFile, match=r"line 1:.*no answer"):
        example.files.AnswersFile(tmp_path / "notes.txt")


def ask(folder: Path, **settings: str) -> subprocess.Popen[str]:
    around = {name: value for name, value in os.environ.items() if not name.startswith("OPENAI_")}
    environment = {**around, "PYTHONPATH": str(ROOT), "XDG_STATE_HOME": str(folder / "state"), **settings}
    command = [sys.executable, str(EXAMPLE / "ask.py"), "questions.txt", "answers.jsonl"]
    return subprocess.Popen(command, cwd=folder, env=environment, stdout=subprocess.PIPE, text=True)


@pytest.mark.slow
def test_the_command_continues_after_it_was_killed(tmp_path: Path) -> None:
    questions = [f"What is {number % 250}?" for number in range(300)]
    (tmp_path / "questions.txt").write_text("\n".join(questions))
    with ask(tmp_path) as first:
        assert "stand-in" in first.stdout.readline()
        assert "20 of 300\n" in first.stdout
        first.kill()
    with ask(tmp_path) as second:
        progress = second.communicate()[0].splitlines()[1:]
    assert second.returncode == 0 and int(progress[0].split()[0]) >= 20
    written = records(tmp_path / "answers.jsonl")
    assert [record["question"] for record in written] == questions
    assert written[7]["answer"] == "(stand-in) A good question: what is 7 has 3 words."
    assert not (tmp_path / "answers.jsonl.state").exists()


@pytest.fixture
def llama_server() -> Iterator[str]:
    """The URL of llama.cpp with a small model."""
    if "GOSSAMER_TEST_MODEL" not in os.environ:
        pytest.skip("needs llama-server, and a GGUF file in GOSSAMER_TEST_MODEL; `.ci/full` provides both")
    (port,) = free_ports(1)
    command = ["llama-server", "--model", os.environ["GOSSAMER_TEST_MODEL"], "--host", "127.0.0.1", "--port", str(port)]
    options = ["--temp", "0", "--n-predict", "24", "--ctx-size", "2048", "--threads", "1"]
    with subprocess.Popen([*command, *options]) as server:
        try:
            while not is_healthy(port):
                assert server.poll() is None
                time.sleep(0.1)
            yield f"http://127.0.0.1:{port}/v1"
        finally:
            server.kill()


def is_healthy(port: int) -> bool:
    without_proxy = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with suppress(OSError), without_proxy.open(f"http://127.0.0.1:{port}/health", timeout=5):
        return True
    return False


@pytest.mark.slow
def test_a_real_model_answers(llama_server: str, tmp_path: Path) -> None:
    capitals = {"France": "Paris", "Italy": "Rome", "Japan": "Tokyo", "Germany": "Berlin", "Spain": "Madrid"}
    (tmp_path / "questions.txt").write_text("\n".join(f"What is the capital of {country}?" for country in capitals))
    with ask(tmp_path, OPENAI_BASE_URL=llama_server) as command:
        assert "stand-in" not in command.communicate()[0]
    assert command.returncode == 0
    for record, capital in zip(records(tmp_path / "answers.jsonl"), capitals.values(), strict=True):
        assert capital in record["answer"]
