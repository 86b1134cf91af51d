"""The options of the page, and the commands that serve it."""

from __future__ import annotations

import json
import signal
import socket
from pathlib import Path
from typing import Any
from urllib.error import HTTPError
from urllib.request import ProxyHandler, build_opener

import pytest

from gossamer.mesh.control.errors import ControlError
from gossamer.mesh.extensions.agents.cli.crew import members_of, read_crew
from gossamer.mesh.extensions.agents.cli.crew_settings import NodeSettings
from gossamer.mesh.extensions.observe.cli.page import WebOptions, open_page
from tests.lan.lan import NEVER_S
from tests.mesh.cli.nodes import LONG, Nodes, read_until, until
from tests.services import free_port

SLOW_MODEL = """
import pathlib, time, gossamer

def wait_for(name):
    while not pathlib.Path(__file__).with_name(name).exists():
        time.sleep(0.05)

wait_for("imported")
agent = gossamer.Agent("model")
agent.warmup(lambda: wait_for("loaded"), on_loop=False)
"""
CREW = """
agents.front = {file = "front.py"}
agents.model = {file = "model.py"}
agents.setup = {file = "setup.py", restart = "never"}
"""


def status_of(url: str) -> int:
    try:
        with build_opener(ProxyHandler({})).open(url, timeout=NEVER_S) as response:
            return int(response.status)
    except HTTPError as refused:
        with refused:
            return refused.code


@pytest.mark.parametrize(
    ("given", "words"),
    [
        ({"web_write": True}, "add --web HOST:PORT"),
        ({"web": "127.0.0.1:0", "web_host": ("https://mesh.example",)}, "NAME:PORT"),
        ({"web": "8088"}, "127.0.0.1:8088"),
        ({"web": "127.0.0.1:0", "web_client_ca": Path("ca.pem")}, "need --web-tls-cert"),
        ({"web": "127.0.0.1:0", "web_tokens": Path("no-such-file")}, "no-such-file"),
        ({"web": "127.0.0.1:0", "web_tls_cert": Path(__file__)}, "no certificate"),
    ],
)
async def test_wrong_options_are_refused_before_anything_listens(
    given: dict[str, Any], words: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(
        "gossamer.mesh.extensions.observe.web.server.serving", lambda *_: pytest.fail("it would listen")
    )
    with pytest.raises(ControlError) as refused:
        async with open_page(WebOptions.read(dict(given)), Path):
            pass
    assert words in f"{refused.value.text} {refused.value.remedy}"


async def test_a_port_that_is_in_use_is_named() -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken, pytest.raises(ControlError, match=r"port.*in use"):
        async with open_page(WebOptions(address=f"127.0.0.1:{taken.getsockname()[1]}"), Path):
            pass


def test_only_the_first_process_of_a_crew_serves_the_page(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "a.py").touch()
    (path := tmp_path / "crew.toml").write_text('[agents.a]\nfile = "a.py"\ncount = 2\n')
    monkeypatch.setattr("gossamer.mesh.extensions.agents.cli.crew.Member", lambda name, role, command, *_: command)
    options = ["--web=127.0.0.1:0", "--web-write", "--no-discovery"]
    first, second = members_of(read_crew(path), path, options, 1, None, NodeSettings("", ["a-1", "a-2"], []), {})
    assert [[each for each in command if each in options] for command in (first, second)] == [options, options[2:]]


@pytest.mark.slow
def test_the_page_of_a_crew_waits_for_the_warm_ups_of_its_other_processes(tmp_path: Path) -> None:
    (tmp_path / "front.py").write_text("import gossamer\nagent = gossamer.Agent('front')")
    (tmp_path / "model.py").write_text(SLOW_MODEL)
    (tmp_path / "setup.py").write_text("raise SystemExit")
    (tmp_path / "crew.toml").write_text(CREW)
    address = f"127.0.0.1:{free_port()}"
    url = f"http://{address}/readyz"
    with Nodes(tmp_path) as nodes:
        crew = nodes.spawn("run", f"{tmp_path}/crew.toml", "--no-discovery", "--listen=127.0.0.1:0", f"--web={address}")
        try:
            read_until(crew, "page:")
            until(lambda: status_of(url) == 200)
            assert status_of(f"{url}?agents") == 503
            (tmp_path / "imported").touch()
            read_until(crew, "ready: model")
            assert status_of(f"{url}?agents") == 503
            (tmp_path / "loaded").touch()
            until(lambda: status_of(f"{url}?agents") == 200)
        finally:  # a crew that is killed leaves its processes running
            crew.terminate()
            crew.communicate(timeout=NEVER_S)


@pytest.mark.slow
def test_a_node_that_stops_is_healthy_and_not_ready_in_its_process_and_beside_it(tmp_path: Path) -> None:
    with Nodes(tmp_path) as nodes:
        node = nodes.start("ann", "--web", "127.0.0.1:0", "--grace", LONG)
        beside = nodes.spawn("web", "--listen", "127.0.0.1:0", "--json")
        urls = nodes.ready["ann"]["web"], json.loads(read_until(beside, '"ready"'))["web"]
        for url in urls:
            assert [status_of(url + each) for each in ("", "healthz", "readyz", "metrics")] == [200] * 4
        nodes.begin("work")
        node.send_signal(signal.SIGTERM)
        for url in urls:
            until(lambda url=url: status_of(url + "readyz") == 503)
            assert status_of(url + "healthz") == 200
        assert [status_of(url + "metrics") for url in urls] == [200, 503]
        nodes.end_step()
        beside.send_signal(signal.SIGINT)
        assert node.wait(NEVER_S) == beside.wait(NEVER_S) == 0
