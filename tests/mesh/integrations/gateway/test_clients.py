"""The official clients of A2A and MCP reach the gateways, directly and through nginx as the manual configures it.

To run these tests:

    .ci/install-clients .venv-clients
    GOSSAMER_CLIENTS=.venv-clients make test TESTS=tests/mesh/integrations/gateway/test_clients.py
"""

from __future__ import annotations

import asyncio
import json
import os
import re
import socket
import ssl
import subprocess
from collections import defaultdict
from collections.abc import AsyncGenerator, AsyncIterator, Iterator
from contextlib import AsyncExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any
from unittest.mock import patch

import aiohttp
import pytest
import pytest_asyncio
from cryptography.hazmat.primitives.serialization import NoEncryption, pkcs12
from cryptography.x509 import load_pem_x509_certificate

from gossamer import Agent, Node, TaskContext
from gossamer.mesh.extensions.tasks.execution.context import status_of
from gossamer.mesh.integrations.gateway.base.task_owners import VIA
from tests.lan.lan import NEVER_S
from tests.mesh.integrations.gateway.agents import two_nodes
from tests.mesh.integrations.gateway.certificates import Authority

# Once the folder is named, nothing is skipped: a missing client fails.
pytestmark = [
    pytest.mark.skipif("GOSSAMER_CLIENTS" not in os.environ, reason="needs GOSSAMER_CLIENTS: see .ci/install-clients"),
    pytest.mark.asyncio(loop_scope="module"),
]

INSTALLED = Path(os.environ.get("GOSSAMER_CLIENTS", "")).absolute()
PROGRAMS = Path(__file__).with_name("clients")
MANUAL = Path(__file__).parents[4] / "docs/integrations/gateways.md"
TOKEN = "the-token-of-the-client-"  # each is a caller of its own, with its own rate limit

# The program, and its environment (Python) or first arguments (the others). The installer compiles Go and Java.
A2A_CLIENTS = {
    "python-0.3": ("a2a_older.py", "older"), "python-1": ("a2a_newer.py", "newer"),
    "js-0.3": ("a2a.mjs", "a2a-0.3"), "js-1": ("a2a.mjs", "a2a-1"),
    "go": ("go/a2a", "call"), "go-follow": ("go/a2a", "follow"),
    "java-0.3": ("java/a2a-0.3", "Main call"), "java-0.3-cancel": ("java/a2a-0.3", "Main cancel"),
    "java-1": ("java/a2a-1", "Main call"), "java-1-cancel": ("java/a2a-1", "Main cancel"),
}  # fmt: skip
MCP_CLIENTS = {
    "mcp-python-1": ("mcp_either.py", "older"), "mcp-python-2": ("mcp_either.py", "newer"),
    "mcp-js-1": ("mcp.mjs", "1"), "mcp-js-2-legacy": ("mcp.mjs", "2-legacy"), "mcp-js-2": ("mcp.mjs", "2"),
    "mcp-go-legacy": ("go/mcp", "2025-11-25"), "mcp-go": ("go/mcp", "2026-07-28"),
    "mcp-java-legacy": ("java/mcp", "Legacy"), "mcp-java": ("java/mcp", "Modern"),
}  # fmt: skip
WITH_FORMS = ("mcp-python-2", "mcp-js-2", "mcp-go", "mcp-java")  # with the others, the model gets the question
ONLY_CLOSE = (*WITH_FORMS, "mcp-java-legacy")  # these give up a call by closing its connection, which ends no task
RECEIVED = {"call": "TEA", "stream": ["t", "e", "a"], "question": "When?", "result": "tea at noon"}

# What a distribution's nginx.conf has around a site, with all files in one folder. The header is for the tests.
AROUND = """
daemon off; pid nginx.pid;
events {}
http {
    access_log off; client_body_temp_path temp; proxy_temp_path temp;
    fastcgi_temp_path temp; uwsgi_temp_path temp; scgi_temp_path temp;
    add_header X-Upstream $upstream_addr always;
    include site.conf;
}
"""


def host() -> Agent:
    agent = Agent("host")
    acknowledged = defaultdict[str, asyncio.Semaphore](lambda: asyncio.Semaphore(0))

    @agent.capability("shout")
    async def shout(text: str) -> str:
        return text.upper()

    @agent.capability("spell")
    async def spell(key: str) -> AsyncGenerator[str]:
        """Continue only when the client has the last item, so that a stream that is buffered on its way hangs."""
        for letter in "tea":
            yield letter
            await acknowledged[key].acquire()

    @agent.capability("acknowledge")
    async def acknowledge(key: str) -> str:
        acknowledged[key].release()
        return "thanks"

    @agent.task("plan")
    async def plan(text: str, ctx: TaskContext) -> str:
        return f"{text} at {await ctx.ask('When?')}"

    @agent.task("brew")
    async def brew(key: str, ctx: TaskContext) -> str:
        """Wait until the client has subscribed."""
        await ctx.step("wait", acknowledged[key].acquire)
        ctx.emit("green ")
        return "tea"

    began = defaultdict[str, asyncio.Event](asyncio.Event)
    ended = defaultdict[str, asyncio.Event](asyncio.Event)
    continuing = set[str]()

    async def hang(key: str) -> None:
        began[key].set()
        try:
            await asyncio.Event().wait()
        finally:
            ended[key].set()

    @agent.capability("hang")
    async def hang_in_call(key: str) -> None:
        await hang(key)

    @agent.task("hang_in_step")
    async def hang_in_step(key: str, ctx: TaskContext) -> None:
        if status_of(ctx).task.by.removesuffix(VIA) in ONLY_CLOSE:
            continuing.add(key)
        await ctx.step("hang", hang, key)

    @agent.capability("ended")
    async def wait_for_end(key: str) -> str:
        if key not in continuing:
            await ended[key].wait()
        return await state(key)

    @agent.capability("began")
    async def wait_for_beginning(key: str) -> str:
        await began[key].wait()
        return "began"

    @agent.capability("state")
    async def state(key: str) -> str:
        return "ended" if ended[key].is_set() else "running"

    return agent


@dataclass(frozen=True)
class Site:
    """``direct`` has the URL of a gateway of each kind, and ``upstreams`` the addresses of those behind ``public``."""

    direct: dict[str, str]
    public: str
    upstreams: dict[str, list[str]]
    authority: Path
    trust_store: Path
    node: Node


def write_trust_store(authority: Path) -> Path:
    """Java reads the certificates of authorities only from a key store."""
    certificate = pkcs12.PKCS12Certificate(load_pem_x509_certificate(authority.read_bytes()), b"authority")
    store = authority.with_suffix(".p12")
    store.write_bytes(pkcs12.serialize_java_truststore([certificate], NoEncryption()))
    return store


@contextmanager
def nginx(folder: Path, site: str, listening: socket.socket) -> Iterator[None]:
    """nginx inherits the socket, as in an upgrade of its binary. So no other program can take its port."""
    (folder / "nginx.conf").write_text(AROUND)
    (folder / "site.conf").write_text(site)
    listening.setblocking(False)
    command = [INSTALLED / "nginx/usr/sbin/nginx", "-p", folder, "-c", "nginx.conf", "-e", "stderr"]
    with subprocess.Popen(command, env={"NGINX": f"{listening.fileno()};"}, pass_fds=[listening.fileno()]) as process:
        listening.close()  # if nginx fails, clients are refused
        try:
            yield
        finally:
            process.terminate()  # which also ends its worker


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def site(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[Site]:
    """Only the addresses differ from the manual. A card names the public URL, so direct clients have own gateways."""
    from gossamer.mesh.integrations.a2a.gateway import A2AGateway
    from gossamer.mesh.integrations.mcp.server import MCPGateway

    folder, manual = tmp_path_factory.mktemp("nginx"), MANUAL.read_text(encoding="utf-8")
    (config,) = re.findall(r"```nginx\n(.*?)```", manual, re.DOTALL)
    ((port, prefix),) = re.findall(r"--public-url https://example.com:(\d+)(\S+)", manual)
    authority, tokens = Authority(folder), folder / "tokens"
    (folder / "server.key").symlink_to(authority.sign("server"))
    tokens.write_text("".join(f"{TOKEN}{client} {client}\n" for client in A2A_CLIENTS | MCP_CLIENTS))

    async with two_nodes(host()) as nodes, AsyncExitStack() as opened:
        opened.enter_context(patch("gossamer.mesh.integrations.mcp.progress.HEARTBEAT_S", 0.1))
        listening = opened.enter_context(socket.create_server(("127.0.0.1", 0)))
        address = f"127.0.0.1:{listening.getsockname()[1]}"
        trust_store = write_trust_store(authority.path)
        made = Site({}, f"https://{address}{prefix}", {"a2a": [], "mcp": []}, authority.path, trust_store, nodes[0])
        config = config.replace(f"listen {port} ", f"listen {address} ")
        for kind, gateway in (("a2a", A2AGateway), ("mcp", MCPGateway)):
            made.direct[kind] = (await opened.enter_async_context(gateway(nodes[1], tokens=tokens))).url
            (upstream,) = re.findall(rf"upstream {kind} {{.*}}", config)
            for node, shown in zip(nodes, re.findall(r"server (\S+);", upstream), strict=True):
                behind = await opened.enter_async_context(gateway(node, tokens=tokens, public_url=made.public))
                made.upstreams[kind].append(behind.address)
                config = config.replace(shown, behind.address)
        assert set(re.findall(r"(?:listen|server) ([^\s{:]+)", config)) == {"127.0.0.1"}, config
        with nginx(folder, config, listening):
            yield made


def urls_for(site: Site, client: str) -> list[str]:
    if client in A2A_CLIENTS:
        return [base + path for base in (site.direct["a2a"], site.public) for path in ("/", "/agents/host/")]
    return [site.direct["mcp"], f"{site.public}/mcp", f"{site.public}/mcp/"]


async def run(site: Site, client: str, turn: asyncio.Semaphore) -> list[Any]:
    """Return what the program of a client prints."""
    program, variant = (A2A_CLIENTS | MCP_CLIENTS)[client]
    is_compiled = program.startswith(("go/", "java/"))
    source = b"" if is_compiled else (PROGRAMS / program).read_bytes()
    if program.startswith("java/"):
        options = [f"-Djavax.net.ssl.trustStore={site.trust_store}", "-XX:TieredStopAtLevel=1"]  # starts faster
        command = ["java", *options, "--class-path", f"{program}:{program}/libs/*", *variant.split()]
    elif is_compiled:
        command = [str(INSTALLED / program), variant]
    elif program.endswith(".py"):
        command = [str(INSTALLED / variant / "bin/python"), "-"]
    else:  # on standard input, it finds its packages in the current folder
        command = ["node", "--input-type=module", "-", variant]
    trust = dict.fromkeys(("SSL_CERT_FILE", "NODE_EXTRA_CA_CERTS"), str(site.authority))
    async with turn:
        process = await asyncio.create_subprocess_exec(
            *command, *urls_for(site, client), env={"PATH": os.environ["PATH"], "TOKEN": TOKEN + client, **trust},
            cwd=INSTALLED, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.PIPE,
        )  # fmt: skip
        try:
            printed, errors = await asyncio.wait_for(process.communicate(source), NEVER_S)
        finally:
            if process.returncode is None:
                process.kill()
                await process.wait()
    assert process.returncode == 0, f"{urls_for(site, client)}\n{printed.decode()}\n{errors.decode()}"
    return [json.loads(line) for line in printed.splitlines()]


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def runs(site: Site) -> AsyncIterator[dict[str, asyncio.Task[list[Any]]]]:
    """Several clients run at once, since most of their time is spent on imports."""
    turn = asyncio.Semaphore(3)
    started = {client: asyncio.create_task(run(site, client, turn)) for client in A2A_CLIENTS | MCP_CLIENTS}
    yield started
    for each in started.values():
        each.cancel()
    await asyncio.gather(*started.values(), return_exceptions=True)


@pytest.mark.parametrize("client", [client for client in A2A_CLIENTS if not client.endswith(("-follow", "-cancel"))])
async def test_a2a_clients_call_stream_and_answer(site: Site, runs: dict[str, Any], client: str) -> None:
    assert await runs[client] == [RECEIVED] * len(urls_for(site, client)) * 2  # by JSON-RPC and by HTTP+JSON


async def test_an_a2a_client_follows_gets_lists_and_cancels_tasks(site: Site, runs: dict[str, Any]) -> None:
    received = {
        "artifacts": {"output": "green ", "result": "tea"},
        "states": ["TASK_STATE_COMPLETED", "TASK_STATE_CANCELED"],
        "stored": "green tea",
        "is_listed": True,
        "errors": ["not found", "not cancelable", "not found"],
    }
    assert await runs["go-follow"] == [received] * len(urls_for(site, "go-follow")) * 2


@pytest.mark.parametrize(("client", "prefix"), [("java-0.3-cancel", ""), ("java-1-cancel", "TASK_STATE_")])
async def test_java_clients_get_and_cancel_a_task(site: Site, runs: dict[str, Any], client: str, prefix: str) -> None:
    received = {"before": f"{prefix}INPUT_REQUIRED", "after": f"{prefix}CANCELED"}
    assert await runs[client] == [received] * len(urls_for(site, client)) * 2


@pytest.mark.parametrize("client", [client for client in MCP_CLIENTS if client != "mcp-java-legacy"])
async def test_mcp_clients_call_see_progress_answer_and_cancel(site: Site, runs: dict[str, Any], client: str) -> None:
    task = "running" if client in ONLY_CLOSE else "ended"
    received = RECEIVED | {"has_form": client in WITH_FORMS, "cancelled": ["ended", task]}
    assert await runs[client] == [received] * len(urls_for(site, client))


async def test_the_legacy_java_client_of_mcp_cancels_only_by_exiting(site: Site, runs: dict[str, Any]) -> None:
    """The manual warns of that. Otherwise it receives what the other clients do."""
    visits = await runs["mcp-java-legacy"]
    for visit in visits:
        states = [await site.node.call("ended", {"key": key}, timeout=NEVER_S) for key in visit.pop("abandoned")]
        assert states == ["ended", "running"]
    assert visits == [RECEIVED | {"states": ["running", "running"]}] * len(urls_for(site, "mcp-java-legacy"))


async def test_the_cancels_of_the_go_client_cause_no_warning(site: Site, caplog: pytest.LogCaptureFixture) -> None:
    await run(site, "mcp-go", asyncio.Semaphore())
    assert "MCP cancel" not in caplog.text


async def test_nginx_sends_each_path_to_the_gateways_of_its_kind_in_turns(site: Site, runs: dict[str, Any]) -> None:
    await asyncio.wait(runs.values())  # their requests would take turns too
    metadata = "/.well-known/oauth-protected-resource"
    paths = {"a2a": ["", "/agents/mcp", metadata], "mcp": ["/mcp", f"{metadata}/mcp"]}
    trust = ssl.create_default_context(cafile=site.authority)
    async with aiohttp.ClientSession() as http:

        async def upstream(path: str) -> str:
            async with http.get(site.public + path, ssl=trust) as response:
                return response.headers["X-Upstream"]

        for kind, addresses in site.upstreams.items():
            for path in paths[kind]:
                assert {await upstream(path) for _ in addresses} == {*addresses}, path
