"""Spans reach OpenTelemetry: over OTLP, and through the provider of the application."""

from __future__ import annotations

import asyncio
import logging
import os
import socket
import threading
from collections.abc import AsyncIterator, Iterator
from contextlib import AsyncExitStack
from typing import Any

import pytest
from aiohttp import web
from aiohttp.test_utils import TestServer

from gossamer import Agent, Client, Node, TaskContext
from gossamer.sim import World
from tests.mesh.extensions.observe.tracing.support import ancestry, trace_of
from tests.mesh.integrations.gateway.agents import two_nodes

pytest.importorskip("opentelemetry.exporter.otlp.proto.http", reason="needs gossamer[otel]")

from opentelemetry import trace
from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceRequest
from opentelemetry.sdk.trace import TracerProvider, sampling
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

from gossamer.mesh.extensions.observe.tracing import pipeline

ALONE: dict[str, Any] = {"listen": "127.0.0.1:0", "discovery": False}


@pytest.fixture(autouse=True)
def without_variables(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in [each for each in os.environ if each.startswith("OTEL_") or each.lower().endswith("_proxy")]:
        monkeypatch.delenv(name)


@pytest.fixture
def closed_port(monkeypatch: pytest.MonkeyPatch) -> Iterator[socket.socket]:
    """The endpoint is this socket, which refuses connections until it listens."""
    with socket.socket() as reserved:
        reserved.bind(("127.0.0.1", 0))
        monkeypatch.setenv("OTEL_EXPORTER_OTLP_ENDPOINT", f"http://127.0.0.1:{reserved.getsockname()[1]}")
        yield reserved
    # An exporter's retries outlast its test, and would appear in the logs of later ones.
    retrying = threads("OtelBatchSpanRecordProcessor") + threads("gossamer traces")
    exporter = logging.getLogger("opentelemetry.exporter.otlp.proto.http.trace_exporter")
    exporter.addFilter(lambda line: threading.current_thread() not in retrying)


def shop(tracer: Any) -> Agent:
    agent = Agent("shop")

    @agent.capability("price")
    async def price() -> int:
        raise ValueError("sold out")

    async def ask() -> None:
        with tracer.start_as_current_span("own"):
            await asyncio.gather(agent.node.call("price"), return_exceptions=True)

    @agent.task("order")
    async def order(ctx: TaskContext) -> None:
        await ctx.step("ask", ask)

    return agent


def threads(name: str) -> list[threading.Thread]:
    return [each for each in threading.enumerate() if each.name == name]


async def exited() -> None:
    """Wait as the end of the process does."""
    for each in threads("gossamer traces, at exit"):
        await asyncio.to_thread(each.join)


async def test_otlp_carries_the_spans_that_the_members_keep(monkeypatch: pytest.MonkeyPatch) -> None:
    received, services, app = [], set(), web.Application()

    async def receive(request: web.Request) -> web.Response:
        assert request.headers["key"] == "value"
        for batch in ExportTraceServiceRequest.FromString(await request.read()).resource_spans:
            services.update(each.value.string_value for each in batch.resource.attributes if "service." in each.key)
            received.extend(span for scope in batch.scope_spans for span in scope.spans)
        return web.Response()

    app.router.add_post("/v1/traces", receive)
    monkeypatch.setattr(pipeline, "FLUSH_S", 300.0)
    async with TestServer(app, host="127.0.0.1") as server:
        monkeypatch.setenv("OTEL_EXPORTER_OTLP_ENDPOINT", f"http://127.0.0.1:{server.port}")
        monkeypatch.setenv("OTEL_EXPORTER_OTLP_HEADERS", "key=value")
        monkeypatch.setenv("OTEL_SERVICE_NAME", "shop")
        monkeypatch.setenv("OTEL_RESOURCE_ATTRIBUTES", "service.instance.id=pod")
        monkeypatch.setenv("OTEL_BSP_MAX_QUEUE_SIZE", "256")
        monkeypatch.setenv("OTEL_EXPORTER_OTLP_PROTOCOL", "HTTP/PROTOBUF")
        async with two_nodes(shop(trace.NoOpTracer())) as (_, door):
            await (task := await door.submit("order"))
            kept = await trace_of(door, task.id)
        await exited()
    assert services == {"shop", "pod"} and {each.trace_id.hex() for each in received} == {kept["trace_id"]}
    assert sorted((e.name, e.span_id.hex(), e.parent_span_id.hex(), e.status.message) for e in received) == sorted(
        (each["name"], each["span_id"], each["parent_id"] or "", each["error"] or "") for each in kept["spans"]
    )
    assert len(received) == 5


@pytest.mark.parametrize("is_sampled", [True, False])
async def test_the_provider_of_the_application_gets_one_tree(monkeypatch: pytest.MonkeyPatch, is_sampled: bool) -> None:
    exporter = InMemorySpanExporter()
    provider = TracerProvider(sampling.ParentBasedTraceIdRatio(float(is_sampled)), shutdown_on_exit=False)
    provider.add_span_processor(SimpleSpanProcessor(exporter))
    monkeypatch.setattr(trace, "get_tracer_provider", lambda: provider)
    tracer = provider.get_tracer("application")
    async with two_nodes(shop(tracer)) as (host, door), Client(join=host.addresses, mesh=host.mesh_name) as client:
        with tracer.start_as_current_span("page") as page:
            await (task := await client.submit("order"))
            await asyncio.gather(client.call("price"), door.request("host", "none"), return_exceptions=True)
        kept = await trace_of(door, task.id)
    spans = [
        {"span_id": e.context.span_id, "parent_id": e.parent and e.parent.span_id, "name": e.name, "node": ""}
        for e in exporter.get_finished_spans()
    ]
    call = "call price > request default/shop/price > handle default/shop/price @"
    wanted = {f"page > task order > step ask > own > {call}", f"page > client price > {call}", "page > request none @"}
    assert wanted < {*ancestry(spans)} if is_sampled else not spans
    assert int(kept["trace_id"], 16) == page.get_span_context().trace_id and not kept["incomplete"]
    assert f"task order > step ask > {call}host" in ancestry(kept["spans"])


async def test_work_is_below_the_span_that_asks_for_it(monkeypatch: pytest.MonkeyPatch) -> None:
    exporter, provider, agent = InMemorySpanExporter(), TracerProvider(shutdown_on_exit=False), Agent("a")
    provider.add_span_processor(SimpleSpanProcessor(exporter))
    monkeypatch.setattr(trace, "get_tracer_provider", lambda: provider)
    span = provider.get_tracer("application").start_as_current_span

    @agent.capability("items")
    async def items() -> AsyncIterator[int]:
        yield 1

    @agent.task("child")
    async def child(ctx: TaskContext) -> None:
        pass

    @agent.task("parent")
    async def parent(ctx: TaskContext) -> None:
        with span("own"):
            await (await ctx.submit("child"))

    async with AsyncExitStack() as opened:
        with span("start"):
            node = await opened.enter_async_context(Node("alone", **ALONE))
            node.add(agent)
        client = await opened.enter_async_context(Client(join=node.addresses, mesh=node.mesh_name))
        await (task := await client.submit("parent"))
        assert [each async for each in client.call("items", stream=True)] == [1]
        with span("page"):
            assert [each async for each in client.call("items", stream=True)] == [1]
        assert "task parent > task child @alone" in ancestry((await trace_of(node, task.id))["spans"])
    paths = ancestry([
        {"span_id": e.context.span_id, "parent_id": e.parent and e.parent.span_id, "name": e.name, "node": ""}
        for e in exporter.get_finished_spans()
    ])  # fmt: skip
    stream = "stream default/a/items @"
    assert {stream, f"page > client items > {stream}", "task parent > own > task child @"} < {*paths}
    assert not [each for each in paths if each.startswith("start >")]


@pytest.mark.parametrize("collector", ["refuses", "is silent"])
async def test_calls_and_the_stop_end_while_an_export_still_waits(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture, closed_port: socket.socket, collector: str
) -> None:
    if collector == "is silent":
        closed_port.listen()
    monkeypatch.setenv("OTEL_EXPORTER_OTLP_TIMEOUT", "3600")
    monkeypatch.setenv("OTEL_BSP_MAX_EXPORT_BATCH_SIZE", "1")
    monkeypatch.setattr(pipeline, "FLUSH_S", 3600.0 if collector == "refuses" else 0.0)
    before = threads("gossamer traces")
    async with Node("alone", **ALONE) as node:
        node.on("echo")(lambda request: request.body)
        assert [await node.request("alone", "echo", number) for number in range(20)] == [*range(20)]
    await exited()
    (flushing,) = {*threads("gossamer traces")} - {*before}
    assert flushing.daemon and "last spans" in caplog.text


@pytest.mark.parametrize(
    ("name", "value", "warning"),
    [
        ("OTEL_EXPORTER_OTLP_PROTOCOL", "smoke", "got 'smoke'"),
        ("OTEL_TRACES_EXPORTER", "smoke", "no installed package has the exporter 'smoke'"),
        ("OTEL_TRACES_EXPORTER", "none", ""),
        ("OTEL_SDK_DISABLED", "true", ""),
        ("OTEL_PYTHON_DISABLED_INSTRUMENTATIONS", "flask, gossamer", ""),
    ],
)
@pytest.mark.usefixtures("closed_port")
async def test_a_node_runs_without_export(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture, name: str, value: str, warning: str
) -> None:
    monkeypatch.setenv(name, value)
    before = threads("OtelBatchSpanRecordProcessor")
    async with Node("alone", **ALONE):
        assert {*threads("OtelBatchSpanRecordProcessor")} <= {*before}
    assert warning in caplog.text if warning else "traces" not in caplog.text


@pytest.mark.usefixtures("closed_port")
def test_a_simulated_node_exports_nothing(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    opened = []
    monkeypatch.setattr(
        "gossamer.mesh.extensions.observe.tracing.export.open_export", lambda *given, **named: opened.append(given)
    )
    world.spawn(1)
    world.run_for(1.0)
    assert not opened
