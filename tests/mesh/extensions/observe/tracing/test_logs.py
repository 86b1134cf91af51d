"""Each line of ``--log-format json`` is one object with fixed fields."""

from __future__ import annotations

import asyncio
import io
import json
import logging
import subprocess
import sys
import uuid
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from gossamer import Agent, HandlerFailed, TaskContext
from gossamer.mesh.cli.output.json_logs import TEXT_CHARS_MAX, EcsFormatter, JsonStream
from gossamer.sim import World
from tests.mesh.extensions.observe.tracing.support import trace_of
from tests.mesh.extensions.tasks.support import start

FIELDS = {
    "@timestamp", "log.level", "message", "ecs.version", "log.logger", "process.pid", "service.type", "service.id",
    "service.node.name", "gossamer.mesh", "trace.id", "span.id", "gossamer.task.id", "error.type", "error.message",
    "error.stack_trace", "event.action", "gossamer.data",
}  # fmt: skip
TEXTS = st.text(st.characters(exclude_categories=()), max_size=8)


class Unprintable(Exception):
    def __str__(self) -> str:
        raise RuntimeError


def checked(line: str) -> dict[str, Any]:
    fields = json.loads(line)
    assert line.isascii() and line.rstrip("\n").isprintable() and fields.keys() <= FIELDS
    assert all(
        isinstance(each, int) if name == "process.pid" else each.encode() is not None for name, each in fields.items()
    )
    return fields


@settings(max_examples=50)
@given(
    st.recursive(
        st.none() | st.integers() | st.floats() | TEXTS | st.binary(max_size=3) | st.just(Unprintable()),
        lambda inner: st.lists(inner, max_size=2) | st.dictionaries(TEXTS | st.tuples(), inner, max_size=2),
        max_leaves=4,
    )
)
def test_values_of_the_application_never_add_a_field_or_change_its_type(value: Any) -> None:
    error = Unprintable()
    for said in ({"msg": value}, {"msg": "%s %d", "args": (value,)}, {"exc_info": (Unprintable, error, None)}):
        record = logging.makeLogRecord({"name": "own", "levelname": "INFO", "trace.id": value, **said})
        assert checked(EcsFormatter().format(record)) and data_in(record).keys() == {"trace.id"}


def data_in(record: logging.LogRecord) -> Any:
    return json.loads(json.loads(EcsFormatter().format(record))["gossamer.data"], parse_constant=pytest.fail)


def test_data_stays_json_and_keeps_its_other_values() -> None:
    circle: list[Any] = []
    circle.append(circle)
    for value in (float("nan"), {uuid.UUID(int=1): 1}, Unprintable(), circle, 10**5000, ['"\\'] * TEXT_CHARS_MAX):
        assert data_in(logging.makeLogRecord({"odd": value, "order": 7}))["order"] == 7
    assert "left out" in data_in(logging.makeLogRecord({f"key {each}": each for each in range(5000)}))["…"]


async def test_tasks_that_print_in_turns_keep_their_own_lines() -> None:
    file = io.StringIO()
    stream = JsonStream(file, "stdout", logging.INFO, EcsFormatter())

    async def say(name: str, end: str) -> None:
        stream.write(name)
        await asyncio.sleep(0)
        stream.write(end)

    await asyncio.gather(say("ann", " 1\n"), say("bob", " 2\n"), say("cy", " without an end"))
    stream.write("last\n")
    messages = [checked(each)["message"] for each in file.getvalue().splitlines()]
    assert messages == ["ann 1", "bob 2", "cy without an end", "last"]


def test_a_record_from_another_process_keeps_its_traceback_and_its_stack() -> None:
    record = logging.makeLogRecord({"levelname": "ERROR", "name": "a", "exc_text": "Traceback", "stack_info": "Stack"})
    assert checked(EcsFormatter().format(record))["error.stack_trace"] == "Traceback\nStack"


def test_printed_text_becomes_objects() -> None:
    file, formatter = io.StringIO(), EcsFormatter()
    stream = JsonStream(file, "stdout", logging.INFO, formatter)
    print("one", 1, file=stream)
    stream.write(formatter.line("child", logging.ERROR, "as it is"))
    print('{"@timestamp": broken', file=stream)
    stream.write("x" * 3 * TEXT_CHARS_MAX)
    stream.write("no end")
    stream.finish()
    messages = [checked(each)["message"] for each in file.getvalue().splitlines()]
    assert [each[:21] for each in messages] == ["one 1", "as it is", '{"@timestamp": broken', "x" * 21, "no end"]
    assert f"({2 * TEXT_CHARS_MAX} characters left out)" in messages[3]


def test_lines_name_their_trace_and_task(
    world: World, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    def define(agent: Agent) -> None:
        async def work() -> None:
            logging.getLogger("own").warning("in a step")
            with pytest.raises(HandlerFailed):
                await agent.node.request("n1", "divide")

        @agent.task("work")
        async def run(ctx: TaskContext) -> None:
            await ctx.step("work", work)

    (node,) = (each.node for each in start(world, 1, define))
    node.on("divide")(lambda request: 1 // 0)
    monkeypatch.setattr(caplog.handler, "formatter", EcsFormatter())
    task = world.run(node.submit("work"))
    world.run(task.result())
    logging.getLogger("own").warning("outside")
    trace = world.run(trace_of(node, task.id))
    step, handler, outside = map(checked, caplog.text.splitlines())
    assert (step["trace.id"], step["gossamer.task.id"]) == (trace["trace_id"], task.id)
    assert step["span.id"] == trace["spans"][1]["span_id"]
    assert (handler["trace.id"], handler["error.type"]) == (trace["trace_id"], "ZeroDivisionError")
    assert handler["span.id"] == trace["spans"][-1]["span_id"]
    assert "trace.id" not in outside
    monkeypatch.setattr("gossamer.mesh.messaging.content.spans.CALLS_PER_S", 0)
    node.on("log")(lambda request: logging.getLogger("own").warning(request.trace.id))
    world.run(node.request("n1", "log"))
    unrecorded = checked(caplog.text.splitlines()[-1])
    assert unrecorded["trace.id"] == unrecorded["message"] and "span.id" not in unrecorded


def test_a_failed_step_and_its_task_have_the_fields_of_the_error(
    world: World, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    def define(agent: Agent) -> None:
        async def divide() -> float:
            return 1 / 0

        @agent.task("work", retries=0)
        async def run(ctx: TaskContext) -> None:
            await ctx.step("divide", divide)

    (node,) = (each.node for each in start(world, 1, define))
    monkeypatch.setattr(caplog.handler, "formatter", EcsFormatter())
    task = world.run(node.submit("work"))
    world.run_for(1.0)
    lines = [*map(checked, caplog.text.splitlines())]
    assert [each["span.id"] for each in lines] == [
        e["span_id"] for e in world.run(trace_of(node, task.id))["spans"][1::-1]
    ]
    for each in lines:
        assert (each["error.type"], each["error.message"]) == ("ZeroDivisionError", "division by zero")
        assert "1 / 0" in each["error.stack_trace"] and "\n" not in each["message"]


PROCESS = """
import logging.handlers, os, queue, sys, threading, click
from gossamer.mesh.cli.output.logs import show_logs
from gossamer.mesh.cli.output.printer import EventLines

logging.getLogger("early").addHandler(logging.StreamHandler())
logging.getLogger("library").addHandler(logging.NullHandler())
with click.Context(click.Command("run")):
    show_logs("warning", sys.argv[1])
    sys.stdout = type('Tee', (), {'write': len, 'flush': int})()
    EventLines(json=False)
    for name in ("early", "library"):
        logging.getLogger(name).error(f"<{name}>")
    behind = logging.handlers.QueueListener(queue.Queue(), logging.StreamHandler())
    logging.root.addHandler(ahead := logging.handlers.QueueHandler(behind.queue))
    logging.error("<queued>")
    behind.start(), behind.stop(), logging.root.removeHandler(ahead)
    logging.basicConfig(level="INFO")
    logging.info("<configured>")
    if not os.fork():
        logging.error("<child>")
        os._exit(0)
    os.wait()
    thread = threading.Thread(target=int, args=["<thread>"])
    thread.start()
    thread.join()
    logging.critical("<last>")
    os._exit(0)
"""


@pytest.mark.slow
@pytest.mark.parametrize("format", ["text", "json"])
def test_each_line_of_a_process_appears_once(format: str) -> None:
    patient = "import gossamer.mesh.cli.output.thread as it; it.WAIT_S = 3600.0"
    command = [sys.executable, "-W", "ignore", "-c", patient + PROCESS, format]
    lines = subprocess.run(command, capture_output=True, text=True, check=True).stderr.splitlines()
    marks = ["<early>", "<library>", "<queued>", "<configured>", "<child>", "<thread>", "<last>"]
    assert [mark for line in lines for mark in marks if mark in line] == marks
    if format == "json":
        assert [checked(each)["log.level"] for each in lines] == [
            "error",
            "error",
            "error",
            "info",
            "error",
            "error",
            "critical",
        ]
