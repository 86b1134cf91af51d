"""The page needs a token however it is started. A terminal gets the link, and a log does not."""

from __future__ import annotations

import json
import os
import re
import shutil
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import IO
from urllib.error import HTTPError
from urllib.request import ProxyHandler, Request, build_opener

import aiohttp
import pytest

from gossamer.mesh.extensions.http.access import Access, Owner
from gossamer.mesh.extensions.observe.cli.page import WebOptions, open_page
from gossamer.mesh.extensions.observe.web.api import Api
from gossamer.mesh.extensions.observe.web.own_token import FILE, OwnToken
from gossamer.mesh.extensions.observe.web.server import serving
from tests.lan.lan import NEVER_S
from tests.mesh.cli.nodes import Nodes, read_until, until
from tests.mesh.extensions.observe.web.page_nodes import bearer, served

TOKEN = "0123456789abcdef"
NO_TOKEN = {"Authorization": ""}
LOCAL = ("--no-discovery", "--listen=127.0.0.1:0", "--web=127.0.0.1:0")
LINK = re.compile(r"page: (http://\S+/)#token=(\w+)")


async def test_without_the_token_only_files_probes_and_local_metrics_are_served(tmp_path: Path) -> None:
    async with served(tmp_path, write=True) as page:
        for path in ("", "app.js", "healthz", "readyz", "metrics"):
            status, text = await page.get(path, headers=NO_TOKEN)
            assert status == 200 and page.token not in text, path
        for headers, status in ((NO_TOKEN, 401), (bearer(TOKEN), 401), (bearer(page.token), 200)):
            assert (await page.post("session", headers=headers))[0] == status
            assert (await page.post("task-submit", {"name": "pay"}, headers=headers))[0] == status
            for name in ("Forwarded", "X-Forwarded-For", "X-Forwarded-Proto", "X-Real-IP", "Via"):
                assert (await page.get("metrics", headers={**headers, name: "127.0.0.1"}))[0] == status, name
        assert (await page.post(f"status?token={page.token}", headers=NO_TOKEN))[0] == 401  # proxies log a query


@pytest.mark.parametrize("proxy", ["mesh.example", "localhost:8443"])
async def test_behind_a_proxy_the_metrics_need_the_token_under_any_name(tmp_path: Path, proxy: str) -> None:
    async with served(tmp_path, host=(proxy,)) as page:
        for host in (proxy, "localhost", "127.0.0.1"):
            for headers, status in ((NO_TOKEN, 401), (bearer(page.token), 200)):
                assert (await page.get("metrics", headers={**headers, "Host": host}))[0] == status, host
        assert (await page.get("healthz", headers=NO_TOKEN))[0] == 200


async def test_beyond_loopback_the_metrics_need_the_token(tmp_path: Path) -> None:
    (owner := Owner()).accept(TOKEN)
    access = Access("0.0.0.0:1", owner=owner)
    async with served(tmp_path) as page, serving("127.0.0.1:0", access, Api(lambda: tmp_path)) as page.url:
        assert [(await page.get(path, headers=NO_TOKEN))[0] for path in ("healthz", "metrics")] == [200, 401]
        assert (await page.get("metrics", headers=bearer(TOKEN)))[0] == 200


async def test_a_file_of_tokens_replaces_that_of_the_node(tmp_path: Path) -> None:
    (tokens := tmp_path / "tokens").write_text(f"{TOKEN} kim\n")
    own = OwnToken.kept_in(tmp_path)
    async with served(tmp_path, tokens=tokens) as page:
        assert [(await page.post("status", headers=bearer(each)))[0] for each in (own.token, TOKEN)] == [401, 200]


async def test_a_node_that_is_starting_admits_nobody_and_signs_nobody_out(tmp_path: Path) -> None:
    async with open_page(WebOptions(address="127.0.0.1:0"), lambda: tmp_path) as page:
        assert page is not None
        for headers, status in ((NO_TOKEN, 401), (bearer(TOKEN), 503)):
            async with aiohttp.request("POST", f"{page.url}api/session", json={}, headers=headers) as response:
                assert response.status == status


@pytest.mark.posix
def test_a_token_is_kept_unless_it_is_damaged_or_others_could_read_it(tmp_path: Path) -> None:
    path = tmp_path / FILE
    seen = [OwnToken.kept_in(tmp_path).token]
    path.chmod(0o660)  # as Kubernetes does at each mount
    assert OwnToken.kept_in(tmp_path) == OwnToken(seen[0], str(path))
    for spoil in (lambda: path.chmod(0o644), lambda: path.write_text(""), lambda: path.write_text("a"), path.unlink):
        spoil()
        token = OwnToken.kept_in(tmp_path).token
        assert token not in seen and path.read_text() == f"{token}\n" and path.stat().st_mode & 0o777 == 0o600
        seen.append(token)


def test_a_token_that_cannot_be_stored_is_not_logged(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    own = OwnToken.kept_in(tmp_path / "absent")
    assert own.file is None and "cannot write" in caplog.text and own.token not in caplog.text


def status_with(url: str, token: str) -> int:
    request = Request(f"{url}api/status", b"{}", {"Content-Type": "application/json", **bearer(token)})
    try:
        with build_opener(ProxyHandler({})).open(request, timeout=NEVER_S) as response:
            return int(response.status)
    except HTTPError as refused:
        with refused:
            return refused.code


@contextmanager
def in_terminal(nodes: Nodes, *arguments: str, launcher: tuple[str, ...] = ()) -> Iterator[IO[str]]:
    """Run a command during the block, and yield its screen."""
    screen, terminal = os.openpty()
    command = [*launcher, sys.executable, "-m", "gossamer", *arguments]
    with (
        os.fdopen(screen, encoding="utf-8") as output,
        subprocess.Popen(command, env=nodes.home | {"COLUMNS": "400"}, stdout=terminal, stderr=terminal) as process,
    ):
        os.close(terminal)
        try:
            yield output
        finally:
            process.kill() if launcher else process.terminate()


def link_on(screen: IO[str]) -> tuple[str, str]:
    """The URL and the token of the next line about the page."""
    line = next(line for line in screen if "page: " in line)
    found = LINK.search(line)
    assert found, line
    return found[1], found[2]


@pytest.mark.slow
@pytest.mark.posix
def test_a_log_names_the_file_and_a_terminal_gets_the_link_again_after_a_restart(tmp_path: Path) -> None:
    with Nodes(tmp_path) as nodes:
        nodes.start("abe", program=None)  # it has no page, and other commands would choose it
        logs = []
        for options in ((), ("--json",), ("--log-format=json", "--log-level=debug")):
            with (tmp_path / "errors").open("a") as nodes.errors:
                node = nodes.spawn("up", "ann", *LOCAL, *options)
            logs += [read_until(node, "http://"), *(nodes.run("web", *each).stdout for each in ((), ("--json",)))]
            with in_terminal(nodes, "web") as screen:
                url, token = link_on(screen)
            assert url in logs[-3] and (status_with(url, token), status_with(url, "")) == (200, 401)
            assert Path(json.loads(logs[-1])["token_file"]).read_text() == f"{token}\n"
            node.terminate()
            assert node.stdout is not None
            logs.append(node.stdout.read())
            node.wait(NEVER_S)
            assert token not in "".join(logs) + (tmp_path / "errors").read_text()
        assert FILE in logs[3] and "gossamer web" in logs[3]
        with in_terminal(nodes, "up", "ann", *LOCAL) as screen:
            assert link_on(screen)[1] == token


@pytest.mark.slow
@pytest.mark.posix
@pytest.mark.parametrize("start", ["web", "crew", "bridge", "demo"])
def test_each_start_in_a_terminal_prints_a_link_that_the_page_needs(start: str, tmp_path: Path) -> None:
    if start == "bridge":
        pytest.importorskip("redis")
    (tmp_path / "front.py").write_text("import gossamer\nagent = gossamer.Agent('front')")
    (tmp_path / "crew.toml").write_text('agents.front = {file = "front.py"}')
    broker = socket.create_server(("127.0.0.1", 0))  # it never answers
    commands = {
        "web": ("web", "--listen=127.0.0.1:0"),
        "crew": ("run", f"{tmp_path}/crew.toml", *LOCAL),
        "bridge": (
            "bridge",
            "topic:news",
            f"redis://127.0.0.1:{broker.getsockname()[1]}?stream=news",
            "--web=127.0.0.1:0",
        ),
        "demo": ("demo", "--web=127.0.0.1:0"),
    }
    with broker, Nodes(tmp_path) as nodes:
        if start in ("web", "bridge"):
            nodes.start("ann", program=None)
        with in_terminal(nodes, *commands[start]) as screen:
            url, token = link_on(screen)
            assert (status_with(url, token), status_with(url, "")) == (200, 401)


@pytest.mark.slow
@pytest.mark.posix
def test_the_terminal_of_the_first_process_of_a_container_is_a_log(tmp_path: Path) -> None:
    launcher = ("unshare", "--pid", "--mount-proc", "--kill-child")
    if not shutil.which("unshare") or subprocess.run([*launcher, "true"], check=False).returncode:
        pytest.skip("needs the right to make a PID namespace")
    with Nodes(tmp_path) as nodes, in_terminal(nodes, "up", *LOCAL, launcher=launcher) as screen:
        assert "#token" not in next(line for line in screen if "page: " in line)
        assert FILE in next(screen)


@pytest.mark.slow
@pytest.mark.posix
def test_a_program_that_redirects_its_output_logs_no_token(tmp_path: Path) -> None:
    (log := tmp_path / "log").touch()
    program = f"import gossamer, sys\nsys.stdout = open({str(log)!r}, 'w')\nagent = gossamer.Agent('front')"
    (tmp_path / "front.py").write_text(program)
    with Nodes(tmp_path) as nodes, in_terminal(nodes, "run", f"{tmp_path}/front.py", *LOCAL):
        until(lambda: "page: " in log.read_text())
        assert "#token" not in log.read_text()
