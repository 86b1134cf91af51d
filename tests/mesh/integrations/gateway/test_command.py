"""``gossamer gateway``: a process beside a running node, for clients that are real ones."""

from __future__ import annotations

import json
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

pytest.importorskip("a2a", reason="needs gossamer[a2a]")

import httpx
from a2a.client import ClientConfig, create_client

from gossamer import Node
from gossamer.a2a import A2AGateway
from gossamer.mesh.control.errors import Misused
from gossamer.mesh.extensions.http.callers import Caller
from gossamer.mesh.integrations.gateway.cli.endpoints import Gateways, prepare
from gossamer.mesh.integrations.gateway.cli.member import main
from tests.lan.lan import NEVER_S
from tests.mesh.cli.test_up import gossamer, home
from tests.mesh.integrations.a2a.test_a2a import answers, message

__all__ = ["home"]

AGENT = '''
from gossamer import Agent, TaskContext

agent = Agent("worker")

@agent.capability("translate")
async def translate(text: str) -> str:
    """Translate a text."""
    return f"{text} in en"

@agent.task("echo")
async def echo(ctx: TaskContext, text: str) -> str:
    ctx.emit(text)
    return text
'''


@contextmanager
def running(home: dict[str, str], *arguments: str) -> Iterator[dict[str, Any]]:
    """What the command says when it is ready; it ends with the block, and well."""
    process = subprocess.Popen(
        [sys.executable, "-m", "gossamer", *arguments, "--json"], env=home, text=True, stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
    )  # fmt: skip
    try:
        assert process.stdout is not None
        yield json.loads(process.stdout.readline())
        process.send_signal(signal.SIGTERM)
        assert process.wait(NEVER_S) == 0
    finally:
        process.kill()
        process.communicate()


@pytest.mark.slow
async def test_a_gateway_joins_as_the_node_beside_it_did(home: dict[str, str], tmp_path: Path) -> None:
    program, secret = tmp_path / "worker.py", tmp_path / "mesh.secret"
    program.write_text(AGENT)
    secret.write_text(gossamer(home, "secret").stdout)
    joined = ("--mesh", "m", "--secret-file", str(secret), "--listen", "127.0.0.1:0", "--no-discovery")
    with running(home, "run", str(program), "ann", *joined) as node:
        ids = []
        for public in ("http://inner.example", "https://mesh.example:8443/team"):
            proxied = ("--public-url", public, "--proxy", "10.0.0.0/8") if "team" in public else ()
            named = ("--host", "inner.example", "--no-auth")
            with running(home, "gateway", "--a2a", "127.0.0.1:0", *named, *proxied) as ready:
                ids.append(ready["id"])
                assert (ready["name"], ready["mesh"]) == ("ann-gateway", "m")
                if not proxied:
                    async with await create_client(ready["a2a"]) as client:
                        (reply,) = await answers(client, message("tea", skill="translate"))
                    assert reply.parts[0].text == "tea in en"
                members = json.loads(gossamer(home, "members", "--json").stdout)  # one node is meant: it has no socket
                assert {each["id"] for each in members} == {node["id"], ready["id"]}
                async with httpx.AsyncClient(headers={"host": "inner.example"}, timeout=NEVER_S) as http:
                    card = await http.get(f"{ready['a2a']}/.well-known/agent-card.json")
                assert card.json()["supportedInterfaces"][0]["url"].startswith(public)
        assert ids[0] == ids[1], "its cards are signed with the same key"
    with running(home, "gateway", "--a2a", "127.0.0.1:0") as ready:  # while its node is down
        assert ready["id"] == ids[0]


@pytest.mark.slow
@pytest.mark.parametrize("source", ["option", "variable", "file"])
async def test_keep_output_is_a_setting(home: dict[str, str], tmp_path: Path, source: str) -> None:
    program, config = tmp_path / "worker.py", tmp_path / "node.toml"
    program.write_text(AGENT)
    config.write_text("[gateway]\nkeep_output = true\n")
    variables = {"GOSSAMER_KEEP_OUTPUT": "true"} if source == "variable" else {}
    options = {"option": ["--keep-output"], "variable": [], "file": ["--config", str(config)]}[source]
    local = ("--listen", "127.0.0.1:0", "--no-discovery", "--a2a", "127.0.0.1:0")
    with running(home | variables, "run", str(program), "ann", *local, *options) as ready:
        async with httpx.AsyncClient(timeout=NEVER_S) as http:
            client = await create_client(ready["a2a"], ClientConfig(streaming=False, httpx_client=http))
            (task,) = await answers(client, message("tea", skill="echo"))
    assert {artifact.name: artifact.parts[0].text for artifact in task.artifacts} == {"output": "tea", "result": "tea"}


def test_what_a_gateway_cannot_do_is_said_at_once(tmp_path: Path) -> None:
    with pytest.raises(Misused, match="no gateway"):
        main({}, None, as_json=False)
    with pytest.raises(Misused, match="requires an A2A gateway"):
        prepare(Gateways(keep_output=True))
    with pytest.raises(Misused, match="--tls-cert"):
        _ = Gateways(a2a="127.0.0.1:0", client_ca=tmp_path / "ca.pem").tls
    for provider in ("login.example.com", "http://login.example.com"):  # whose keys anyone on the way could replace
        with pytest.raises(Misused, match="must be a URL"):
            _ = Gateways(a2a="127.0.0.1:0", oidc=provider).callers
    with pytest.raises(Misused, match="cannot be combined"):
        _ = Gateways(a2a="127.0.0.1:0", oidc="https://login.example.com", tokens=tmp_path / "tokens").callers
    assert Gateways(a2a="127.0.0.1:0", oidc="https://login.example.com").callers.scheme == "bearer"


@pytest.mark.parametrize(
    "route", [{"public_url": "https://agents.example"}, {"hosts": ("agents.example",)}, {"proxies": ("10.0.0.9",)}]
)
async def test_a_gateway_that_other_machines_reach_through_a_proxy_needs_authentication(route: dict[str, Any]) -> None:
    node = Node("office", listen="127.0.0.1:0", discovery=False)
    with pytest.raises(ValueError, match=r"other machines through .*no_auth=True"):
        A2AGateway(node, **route)
    with pytest.raises(Misused, match="give --tokens, --oidc or --client-ca, or pass --no-auth"):
        async with prepare(Gateways(a2a="127.0.0.1:0", **route))(node):
            pass
    assert not A2AGateway(node, no_auth=True, **route).is_known
    assert A2AGateway(node, tokens={"a" * 20: Caller("ada")}, **route).is_known
