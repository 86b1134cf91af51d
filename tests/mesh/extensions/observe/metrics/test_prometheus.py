"""The text, the alert rules and the dashboard, as the programs of Prometheus read them. Debian's package has both."""

from __future__ import annotations

import json
import re
import shutil
import socket
import subprocess
from contextlib import suppress
from pathlib import Path
from typing import Any
from urllib.parse import urlencode, urlsplit
from urllib.request import ProxyHandler, build_opener

import pytest

from gossamer import Client, MeshError
from gossamer.sim import World
from gossamer.sim.node import SimNode
from tests.mesh.cli.nodes import Nodes, until
from tests.mesh.extensions.observe.metrics.samples import DEPLOY, Scrape

HERE = Path(__file__).parent
RULES = DEPLOY / "alerts.yml"
PANELS = json.loads((DEPLOY / "grafana-dashboard.json").read_text())["panels"]
TARGETS = [(panel, target) for panel in PANELS for target in panel.get("targets", ())]
QUERIES = [target["expr"] for _, target in TARGETS]
QUERIES += re.findall(r"^\| [^`]* \| `(.*)` \|$", (DEPLOY.parent / "docs/operations/metrics.md").read_text(), re.M)
NINE = (
    *("cpu_usage", "memory_usage", "network_io", "task_processing_time", "task_queue_length", "tasks_finished"),
    *("agent_response_time", "agent_errors", "agent_availability"),
)


def needs(program: str) -> pytest.MarkDecorator:
    return pytest.mark.skipif(not shutil.which(program), reason=f"needs {program}: apt-get install prometheus")


def promtool(*arguments: str, text: str = "") -> tuple[int, str]:
    done = subprocess.run(["promtool", *arguments], input=text, capture_output=True, text=True, check=False)
    return done.returncode, done.stdout + done.stderr


def test_a_node_that_has_done_nothing_lists_all_metrics(world: World, mesh: list[SimNode]) -> None:
    idle, provider = Scrape(mesh[0]), Scrape(mesh[1])
    names = [each.name for each in idle.families]
    assert names == [each.name for each in provider.families]
    assert [each for each in NINE if not any(name.startswith(f"gossamer_{each}") for name in names)] == []
    used = set(re.findall(r"gossamer_\w+", " ".join([*QUERIES, RULES.read_text()])))
    of_voters = {name for name in names if name.startswith("gossamer_consensus_")}  # others have no samples of them
    used -= {name for name in names if name.startswith("gossamer_certificate_")}  # only with invitations
    of_adapters = {name for name in names if name.startswith(("gossamer_bridge_", "gossamer_adapter_"))}
    used -= of_adapters | {f"{name}_total" for name in of_adapters}  # these have samples only while they are in use
    assert len(used) > 20 and used <= {each.name for each in provider.samples} | of_voters


@needs("promtool")
def test_promtool_has_no_remark(world: World, mesh: list[SimNode]) -> None:
    for each in mesh[:2]:
        assert promtool("check", "metrics", text=each.node.metrics()) == (0, "")


@needs("promtool")
def test_each_alert_fires_for_its_trouble_only() -> None:
    cases = HERE / "alerts_test.yml"
    assert re.findall(r'alertname="(\w+)"', cases.read_text()) == re.findall(r"alert: (\w+)", RULES.read_text())
    code, output = promtool("test", "rules", str(cases))
    assert code == 0, output


DAMAGE, CPU = 'gossamer_events_total{job="a", event="state.damaged"}', 'gossamer_cpu_usage_seconds_total{job="a"}'
UP, INFO, AGENT = 'up{job="a"}', 'gossamer_node_info{job="a"}', 'gossamer_agent_availability{job="a", agent="b"}'
FAILED, ERRORS = 'gossamer_tasks_finished_total{job="a", state="failed"}', 'gossamer_agent_errors_total{job="a"}'
CALLS = 'gossamer_agent_response_time_seconds_count{job="a"}'
# An alert, its series with one value a step, the minutes of a step, and at which steps it fires (#).
GAPS = (
    ("DataLost", {DAMAGE: "1x5 stale 1x5"}, 3, "####........"),
    ("DataLost", {DAMAGE: "0x1 1 stale 0x5"}, 3, "..####...."),
    ("DataLost", {DAMAGE: "0 stale _x4 1x5"}, 3, "......####.."),
    ("DataLost", {DAMAGE: "5x5 0 1x5"}, 3, "####...####.."),
    ("DataLost", {DAMAGE: "1x12", CPU: "1+1x5 1+1x6"}, 3, "####..###...."),
    ("DataLost", {DAMAGE: "1x5 0x6", CPU: "1+1x5 1+1x6"}, 3, "####........."),
    ("MeshUnreachable", {UP: "1 0x7 1", INFO: "1 stale _x7 1"}, 300, "..#######."),
    ("MeshUnreachable", {UP: "1 stale", INFO: "1 stale"}, 300, "..###..."),
    ("TasksFailing", {FAILED: "0 0 1x12"}, 7, "...#######...."),
    ("AgentErrors", {ERRORS: "0 0 1x12", CALLS: "0 0 1x12"}, 7, "...#######...."),
    ("AgentUnavailable", {AGENT: "1 stale _ _ 1"}, 5, "..##."),
    ("AgentUnavailable", {AGENT: "1 stale"}, 300, "..###..."),
)


@needs("promtool")
def test_alerts_outlast_failed_scrapes_restarts_and_series_that_end(tmp_path: Path) -> None:
    for number, (alert, series, minutes, firing) in enumerate(GAPS):
        query = f'count(ALERTS{{alertname="Gossamer{alert}", alertstate="firing"}}) or vector(0)'
        checks = [
            {"expr": query, "eval_time": f"{step * minutes}m", "exp_samples": [{"value": int(mark == "#")}]}
            for step, mark in enumerate(firing)
        ]
        inputs = [{"series": name, "values": values} for name, values in series.items()]
        case = {"interval": f"{minutes}m", "input_series": inputs, "promql_expr_test": checks}
        whole = {"rule_files": [str(RULES)], "evaluation_interval": f"{minutes}m", "tests": [case]}
        (tmp_path / f"{number}.json").write_text(json.dumps(whole))
    code, output = promtool("test", "rules", *map(str, sorted(tmp_path.glob("*.json"))))
    assert code == 0, output


def test_legends_and_summaries_name_each_label_that_separates_their_series() -> None:
    texts = [(target["expr"], target.get("legendFormat", "")) for _, target in TARGETS]
    texts += re.findall(r"expr: (.*?)summary: ([^\n]*)", RULES.read_text(), re.S)
    for query, text in texts:
        labels = {each for found in re.findall(r" by \((.*?)\)", query) for each in found.split(", ")} - {"le", "job"}
        assert labels <= set(re.findall(r"(?:\{\{|\$labels\.)(\w+)", text)), query


@needs("promtool")
def test_the_dashboard_shows_nodes_that_have_died(tmp_path: Path) -> None:
    # With a range, Grafana would show the last value that the range has, however old it is.
    assert {target.get("instant") for panel, target in TARGETS if panel["type"] == "stat"} == {True}
    series = {
        'up{job="a", instance="1"}': "1 0 0 stale",
        'up{job="a", instance="2"}': "1 1 0 stale",
        'gossamer_agent_availability{job="a", instance="1"}': "1 stale",
        'gossamer_agent_availability{job="a", instance="2"}': "1 1 stale",
        'gossamer_members{job="a", instance="2", state="alive"}': "2 1 stale",
    }
    queries = {panel["title"]: target["expr"].replace("$job", "a") for panel, target in TARGETS}
    checks = [
        {"expr": queries[title], "eval_time": f"{minute}m", "exp_samples": [{"value": value}]}
        for title, values in {"Availability": (1, 0.5, 0, 0), "Members alive": (2, 1, 0, 0)}.items()
        for minute, value in enumerate(values)
    ]
    inputs = [{"series": name, "values": values} for name, values in series.items()]
    case = {"interval": "1m", "input_series": inputs, "promql_expr_test": checks}
    (tmp_path / "case.json").write_text(json.dumps({"tests": [case]}))
    code, output = promtool("test", "rules", str(tmp_path / "case.json"))
    assert code == 0, output


class Prometheus:
    """Scrapes ``nodes`` each second, with the rules as they are shipped."""

    def __init__(self, nodes: Nodes) -> None:
        self.address = free_address()
        scrape = {"job_name": "mesh", "static_configs": [{"targets": [*map(target, nodes.ready.values())]}]}
        intervals = {"scrape_interval": "1s", "evaluation_interval": "1s"}
        config = nodes.folder / "prometheus.yml"
        config.write_text(json.dumps({"global": intervals, "rule_files": [str(RULES)], "scrape_configs": [scrape]}))
        options = (f"--config.file={config}", f"--storage.tsdb.path={nodes.folder / 'db'}", "--log.level=warn")
        process = nodes.enter_context(
            subprocess.Popen(["prometheus", *options, f"--web.listen-address={self.address}"])
        )
        nodes.callback(process.kill)
        until(self._is_ready)

    def _is_ready(self) -> bool:
        with suppress(OSError):
            return bool(self.query("1"))
        return False

    def query(self, text: str) -> list[Any]:
        url = f"http://{self.address}/api/v1/query?{urlencode({'query': text})}"
        with build_opener(ProxyHandler({})).open(url, timeout=30) as response:
            return json.load(response)["data"]["result"]

    def alerts(self, query: str) -> set[str]:
        return {each["metric"]["alertname"] for each in self.query(query)}


def free_address() -> str:
    with socket.create_server(("127.0.0.1", 0)) as free:
        return f"127.0.0.1:{free.getsockname()[1]}"


def target(ready: dict[str, Any]) -> str:
    return urlsplit(ready["web"]).netloc


@pytest.mark.soak
@needs("prometheus")
def test_prometheus_draws_the_dashboard_and_alerts_for_a_killed_node_only(tmp_path: Path) -> None:
    with Nodes(tmp_path) as nodes:

        def start(name: str, web: str = "127.0.0.1:0") -> subprocess.Popen[str]:
            return nodes.start(name, "--web", web, program=str(HERE / "sample_agent.py"))

        _, stopped, killed = map(start, ("ann", "ben", "cal"))
        nodes.wait_for_all()
        prometheus = Prometheus(nodes)
        until(lambda: prometheus.query("sum(up) == 3"))
        with Client(join=nodes.ready["ann"]["addresses"][0]) as client:
            for seconds in (0.01, 0.1, -1):
                with suppress(MeshError):
                    client.call("boil", {"seconds": seconds})
            client.submit("bake", {"seconds": 0.1}).result()
        until(lambda: prometheus.query("sum(gossamer_tasks_finished_total offset 2s) == 1"))
        for query in QUERIES:
            found = prometheus.query(query.replace("$job", "mesh").replace("$__rate_interval", "2m"))
            assert [each for each in found if each["value"][1] != "NaN"], query
        assert prometheus.query("sum(gossamer_agent_errors_total) == 1")

        stopped.terminate()
        stopped.wait()
        until(lambda: prometheus.query('count(gossamer_members{state="left"} offset 3s == 1) == 2'))
        ever = "max_over_time(ALERTS{%s}[1h])"
        assert not prometheus.alerts(ever % 'alertname="GossamerMemberDown"'), "it was not even pending"
        assert not prometheus.alerts(ever % 'alertstate="firing"')

        killed.kill()
        killed.wait()
        until(lambda: prometheus.alerts('ALERTS{alertstate="firing"}'))
        start("cal", target(nodes.ready["cal"]))
        until(lambda: not prometheus.alerts('ALERTS{alertname="GossamerMemberDown"}'))
        assert prometheus.alerts(ever % 'alertstate="firing"') == {"GossamerMemberDown"}
