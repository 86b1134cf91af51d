"""Traces and logs of real processes, also in a real Jaeger and OpenSearch.

The stage ``optional`` of ``.ci/full`` installs those from conda-forge.
"""

from __future__ import annotations

import json
import os
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from subprocess import Popen
from typing import Any
from urllib.error import HTTPError
from urllib.request import Request, urlopen

import pytest

from tests.mesh.cli.nodes import Nodes, until
from tests.mesh.extensions.observe.tracing.servers import Jaeger, OpenSearch
from tests.mesh.extensions.observe.tracing.support import ancestry
from tests.mesh.extensions.observe.tracing.test_logs import checked

RELAY = str(Path(__file__).with_name("relay.py"))
NOISE = "call noise > request default/noisy/noise > handle default/noisy/noise @cy"


@pytest.fixture
def nodes(tmp_path: Path) -> Iterator[Nodes]:
    with Nodes(tmp_path) as started:
        started.home["PYTHONPATH"] += os.pathsep + os.environ.get("PYTHONPATH", "")
        yield started


@pytest.fixture
def jaeger() -> Iterator[Jaeger]:
    pytest.importorskip("opentelemetry.exporter.zipkin.json", reason="needs opentelemetry-exporter-zipkin-json")
    with Jaeger() as server:
        yield server


def http(url: str, body: str | None = None) -> Any:
    request = Request(url, body and body.encode(), {"content-type": "application/json"})
    with urlopen(request, timeout=120) as response:
        return json.load(response)


def relay_over_three_nodes(nodes: Nodes, **variables: str) -> tuple[str, list[Popen[str]]]:
    """The id of a task that began on ann, which then stopped, and ended on bob. Both have called cy."""
    cy = nodes.start("cy", program=RELAY, ROLE="noisy", **variables)
    ann = nodes.start("ann", "--grace", "0", program=RELAY, ROLE="runner", **variables)
    file = nodes.folder / "continue"
    id = nodes.json("task", "submit", "relay", json.dumps({"file": str(file)}), "--data", "ann")["id"]
    nodes.show_when(id, lambda task: task["steps"])
    bob = nodes.start("bob", program=RELAY, ROLE="runner", **variables)
    ann.terminate()
    ann.wait()
    file.touch()
    nodes.show_when(id, lambda task: task["state"] == "completed")
    return id, [bob, cy]


def log_of_a_busy_node(nodes: Nodes, count: int) -> list[str]:
    file = nodes.folder / "log"
    command = ("run", RELAY, "ann", "--log-format", "json", "--no-discovery", "--listen", "127.0.0.1:0")
    with file.open("w") as nodes.errors:
        ann = nodes.spawn(*command, ROLE="noisy")
        assert ann.stdout is not None
        lines = [next(ann.stdout), next(ann.stdout)]
        assert nodes.run("call", "fail").returncode == 1
        assert nodes.run("call", "noise", json.dumps({"count": count})).returncode == 0
        ann.terminate()
        lines += ann.stdout
        assert ann.wait() == 0
        assert nodes.spawn("up", "--log-format", "json", "--secret-file", str(nodes.folder / "none")).wait() == 1
    return lines + file.read_text().splitlines(keepends=True)


@pytest.mark.slow
def test_the_command_shows_a_task_over_three_nodes_as_one_tree(nodes: Nodes) -> None:
    id, _ = relay_over_three_nodes(nodes)
    heading, *lines = nodes.run("trace", id[:8]).stdout.splitlines()
    trace = nodes.json("trace", heading.split()[1].rstrip(","))
    assert {
        "task relay > step first @ann",
        "task relay > step wait @bob",
        f"task relay > step last > {NOISE}",
    } < {*ancestry(trace["spans"])}
    assert len(lines) == len(trace["spans"]) and lines[0].endswith(f"{id} completed")
    assert all(each[0] in "├│└ " for each in lines[1:])
    assert trace["trace_id"] in nodes.run("trace").stdout


@pytest.mark.slow
def test_all_output_of_a_node_is_json(nodes: Nodes) -> None:
    lines = [*map(checked, log_of_a_busy_node(nodes, 10))]
    assert (lines[0]["message"], lines[1]["event.action"]) == ("imported", "ready")
    own = [each for each in lines if each["log.logger"] == "relay" or each["message"].startswith("printed")]
    assert len(own) == 20 and len({(each["trace.id"], each["service.node.name"]) for each in own}) == 1
    assert [each["error.message"] for each in lines if "error.type" in each] == ["two\nlines"]
    assert "secret file" in lines[-1]["message"] and lines[-1]["log.level"] == "error"


@pytest.mark.slow
def test_jaeger_shows_spans_in_zipkin_format_from_three_nodes_as_one_tree(jaeger: Jaeger, nodes: Nodes) -> None:
    id, running = relay_over_three_nodes(
        nodes, OTEL_TRACES_EXPORTER="zipkin_json", OTEL_EXPORTER_ZIPKIN_ENDPOINT=jaeger.zipkin_url
    )
    trace_id = nodes.json("trace", id)["trace_id"]
    for each in running:
        each.terminate()
        each.wait()

    def stored() -> list[str] | None:
        with suppress(HTTPError):
            spans = [
                {
                    "span_id": each["spanID"],
                    "parent_id": next((above["spanID"] for above in each["references"]), None),
                    "name": each["operationName"],
                    "node": next(tag["value"] for tag in each["tags"] if tag["key"] == "gossamer.node"),
                }
                for each in http(f"http://{jaeger.address}/api/traces/{trace_id}")["data"][0]["spans"]
            ]
            return ancestry(spans) if len(spans) >= 10 else None
        return None

    paths = until(stored)
    assert [each for each in paths if ">" not in each] == ["task relay @bob"]
    assert {"task relay > step first @ann", *(f"task relay > step {e} > {NOISE}" for e in ("first", "last"))} < {*paths}


@pytest.mark.slow
def test_opensearch_accepts_every_line(nodes: Nodes) -> None:
    with OpenSearch() as server:
        index = f"http://{server.address}/gossamer"
        lines = log_of_a_busy_node(nodes, 300)
        answer = http(f"{index}/_bulk?refresh=true", "".join('{"index": {}}\n' + each for each in lines))
        assert [each for each in answer["items"] if "error" in each["index"]] == []
        assert http(f"{index}/_count")["count"] == len(lines) > 500
        assert http(f"{index}/_mapping").popitem()[1]["mappings"]["properties"]["@timestamp"] == {"type": "date"}
