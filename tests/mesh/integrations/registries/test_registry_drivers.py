"""The one suite of all registries, and real nodes that know only the URL of a real server."""

from __future__ import annotations

import asyncio
import json
import logging
import signal
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import AsyncExitStack, aclosing, asynccontextmanager, closing, suppress
from dataclasses import replace
from itertools import count, permutations
from pathlib import Path

import pytest

from gossamer import AdapterError, Agent, Client, MemoryRegistry, Node, Registry, RegistryEntry
from gossamer.mesh.extensions.connections.supervisor import Supervisor
from gossamer.mesh.integrations.registries.source import Source
from tests.lan.lan import NEVER_S
from tests.mesh.cli.nodes import SHOP, Nodes, read_until
from tests.services import Consul, Dnsmasq, Etcd, Server, ZooKeeper, free_port, need_client

SCHEMES = {Etcd: "etcd", Consul: "consul", ZooKeeper: "zookeeper"}
PASSWORD = "hush-hush"
SECRET = "the secret of these tests"
ONE = RegistryEntry(("127.0.0.1:1", "[::1]:1"), "one", "red", "küche", ("greeter", "shop/cook"))
OTHER = RegistryEntry(("127.0.0.1:2",), "other", "blue", "hall")

services = pytest.mark.services
_names = (f"mesh{each}" for each in count())


@pytest.fixture(scope="module", params=[pytest.param(each, marks=services) for each in (*SCHEMES, Dnsmasq)] + [None])
def server(request: pytest.FixtureRequest) -> Iterator[Server | None]:
    """None stands for the registry in memory."""
    if request.param is Dnsmasq:
        need_client("dns", "dns")
    if request.param is None:
        yield None
    else:
        with request.param() as running:
            yield running


def new_place(server: Server | None, query: str = "ttl=3", port: int = 0) -> str | Registry:
    """A part of the registry that no test has used. In DNS it has five addresses."""
    name = next(_names)
    if isinstance(server, Dnsmasq):
        server.publish({f"{name}.test": [f"127.0.0.{at}" for at in range(1, 6)]})
        return f"dns://{name}.test:{port}?server={server.address}&{query}"
    return MemoryRegistry() if server is None else f"{SCHEMES[type(server)]}://{server.address}/{name}?{query}"


@pytest.fixture
def place(server: Server | None) -> str | Registry:
    if isinstance(server, Dnsmasq):
        pytest.skip("nodes do not write to DNS")
    return new_place(server)


@pytest.fixture
def real(server: Server | None) -> Server:
    return server or pytest.skip("the simulator tests nodes with the registry in memory")


@asynccontextmanager
async def opened(place: str | Registry) -> AsyncIterator[Registry]:
    [source] = Source.all_of([place])
    async with source.create(source.url) as registry:
        yield registry


async def until(probe: Callable[[], Awaitable[object]]) -> None:
    async with asyncio.timeout(NEVER_S):
        while not await probe():  # noqa: ASYNC110 - a server has no event
            await asyncio.sleep(0.05)


async def until_listed(registry: Registry, *wanted: RegistryEntry) -> None:
    """Consul copies an entry from its agent to its catalog in the background."""

    async def is_listed() -> bool:
        return sorted(await registry.entries(), key=repr) == sorted(wanted, key=repr)

    await until(is_listed)


# -- the interface ----------------------------------------------------------------------------------------------------


async def test_an_entry_is_created_changed_and_withdrawn(place) -> None:
    async with opened(place) as registry, opened(place) as reader:
        assert list(await reader.entries()) == []
        for each in (ONE, ONE, OTHER):
            await registry.announce(each, 60)
        await until_listed(reader, ONE, OTHER)
        await registry.announce(changed := replace(ONE, agents=()), 60)
        await until_listed(reader, changed, OTHER)
        for _ in range(2):
            await registry.withdraw(ONE)
        await until_listed(reader, OTHER)


async def test_an_entry_that_was_deleted_is_written_again(place) -> None:
    async with opened(place) as registry, opened(place) as other:
        await registry.announce(ONE, 60)
        await other.withdraw(ONE)
        await until_listed(other)
        await registry.announce(ONE, 60)
        await until_listed(other, ONE)


async def test_an_entry_lasts_as_long_as_it_is_renewed(server, place) -> None:
    ttl_s = 2.0 if server else 0.01
    async with opened(place) as registry:
        async with opened(place) as former:  # a node that has restarted takes over its entry
            await former.announce(ONE, ttl_s)
            await former.announce(OTHER, ttl_s)
            await registry.announce(ONE, 60)

        async def has_expired() -> bool:
            await registry.announce(ONE, 60)
            return list(await registry.entries()) == [ONE]

        await until(has_expired)


async def test_what_others_store_in_the_same_place_is_no_usable_entry(real, place) -> None:
    async with opened(place) as registry:
        await registry.announce(ONE, 60)
        await registry.announce(replace(OTHER, addresses=("127.0.0.1:0",), mesh="red"), 60)
        if not isinstance(real, Consul):
            await registry.announce(replace(OTHER, node="junk", addresses=7), 60)
        [source] = Source.all_of([place])

        async def finds_one() -> bool:
            with suppress(AdapterError):
                return [each.addresses for each in await source.look_up("red")] == [ONE.addresses]

        await until(finds_one)


@services
async def test_dns_lists_all_addresses_of_both_kinds() -> None:
    need_client("dns", "dns")
    hosts = [f"127.0.1.{at}" for at in range(200)]  # too many for one datagram
    with Dnsmasq() as dns:
        dns.publish({"mesh.test": [*hosts, "::1"]})
        async with opened(f"dns://{dns.address}/mesh.test") as registry:
            found = {each.addresses[0] for each in await registry.entries()}
            assert found == {f"{each}:17470" for each in (*hosts, "[::1]")}
            dns.publish({})
            with pytest.raises(AdapterError, match="no address"):
                await registry.entries()


async def test_dns_asks_the_system_by_default() -> None:
    async with opened("dns://localhost:7") as registry:
        assert RegistryEntry(("127.0.0.1:7",)) in await registry.entries()


# -- nodes ------------------------------------------------------------------------------------------------------------


async def start(stack: AsyncExitStack, url: str, numbers: range, port: int, **options) -> list[Node]:
    """Nodes that start at the same time."""
    nodes = [
        Node(f"n{at}", secret=SECRET, listen=f"127.0.0.{at}:{port}", bootstrap=[url], discovery=False, **options)
        for at in numbers
    ]
    stack.push_async_callback(lambda: asyncio.gather(*(each.stop() for each in nodes)))
    await asyncio.gather(*(each.start() for each in nodes))
    return nodes


async def until_state(state: str, *nodes: Node) -> None:
    async def has_state() -> bool:
        return all(row["state"] == state for each in nodes for row in each.explain() if row["kind"] == "adapter")

    await until(has_state)


@pytest.mark.parametrize("times", [1, pytest.param(20, marks=pytest.mark.soak)])
async def test_five_nodes_that_know_only_the_url_form_one_mesh(real, times: int) -> None:
    for _ in range(times):
        url = new_place(real, "", port := free_port())
        async with AsyncExitStack() as stack:
            began = asyncio.get_running_loop().time()
            for each in await start(stack, url, range(1, 6), port):
                await each.wait_for_members(5, NEVER_S)
            print(f"one mesh after {asyncio.get_running_loop().time() - began:.2f} s")
            async with Client(url, secret=SECRET) as client:
                assert len(client.members()) == 5
        if not isinstance(real, Dnsmasq):
            async with opened(url) as registry:
                await until_listed(registry)


async def test_the_mesh_works_while_the_registry_is_down_and_registers_again(real) -> None:
    url = new_place(real, port=(port := free_port()))
    async with AsyncExitStack() as stack:
        one, other = await start(stack, url, range(1, 3), port)
        await one.wait_for_members(2, NEVER_S)
        await asyncio.to_thread(real.kill)
        try:
            [late] = await start(stack, url, range(3, 4), port)
            await until_state("down", one, other, late)
            other.add(agent := Agent("echo"))
            agent.capability("echo")(lambda text: text)
            await until(lambda: asyncio.sleep(0, one.agents()))
            assert await one.call("echo", "hi") == "hi"
        finally:
            await asyncio.to_thread(real.start)
        await late.wait_for_members(3, NEVER_S)
        await until_state("up", one, other, late)
        if not isinstance(real, Dnsmasq):

            async def has_all() -> bool:
                async with opened(url) as registry:
                    found = {each.name: each.agents for each in await registry.entries()}
                return found == {"n1": (), "n2": ("echo",), "n3": ()}

            await until(has_all)


async def test_the_next_host_is_used_if_one_is_down(real, place) -> None:
    async with opened(place.replace("://", f"://127.0.0.1:{free_port()},")) as registry:
        await registry.announce(ONE, 60)
        await until_listed(registry, ONE)


@services
@pytest.mark.parametrize("kind", SCHEMES)
async def test_a_password_and_tls(kind, tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.DEBUG)
    (wrong := tmp_path / "wrong").write_text("hush-wrong")
    with kind(password=PASSWORD, mutual=True) as server:
        base = f"{SCHEMES[kind]}://{server.user and f'{server.user}@'}{server.address}/mesh"
        password, authority = f"password_file={server.password_file}", f"cacert={server.cacert}"
        url = f"{base}?{password}&{authority}&cert={server.client_cert}"
        async with AsyncExitStack() as stack:
            one, _ = await start(stack, url, range(1, 3), 0)
            await one.wait_for_members(2, NEVER_S)
            await until_state("up", one)
            shown = [one.metrics(), str(one.explain())]

        async def refusal(query: str) -> str:
            [source] = Source.all_of([f"{base}?{query}"])
            with pytest.raises(AdapterError) as raised:
                async with aclosing(Supervisor("registry", source.url, source.create)) as each, each.use() as registry:
                    await registry.announce(ONE, 60)
            return str(raised.value)

        shown += await asyncio.gather(
            refusal(f"password_file={wrong}&{authority}&cert={server.client_cert}"),
            refusal(f"{password}&cert={server.client_cert}"),
            refusal(f"{password}&{authority}"),
            refusal(password),
        )
    print(*shown[2:], sep="\n")
    assert "password" in shown[2] and "certificate" in shown[3]
    assert "hush" not in "".join([*shown, caplog.text])


@services
def test_commands_with_consul(tmp_path: Path) -> None:
    with Consul(password=PASSWORD) as consul, Nodes(tmp_path) as nodes:
        url = f"consul://:{PASSWORD}@{consul.address}/mesh"
        (crew := tmp_path / "crew.toml").write_text(f'[agents.shop]\nfile = "{SHOP}"')
        process = nodes.spawn("run", str(crew), "--no-discovery", "--listen", "127.0.0.1:0", "--join", url)
        try:
            read_until(process, f"registry consul://{consul.address}/mesh is up")
            [member] = nodes.json("members", "--join", url)
            status, doctor = nodes.json("status"), nodes.run("doctor").stdout
            catalog = json.loads(consul.http("GET", "/v1/catalog/services", headers={"X-Consul-Token": PASSWORD}))
            assert (member["name"], catalog["mesh"], status["adapters"][0]["state"]) == ("shop", ["shop"], "up")
            assert f"ok    registry consul://{consul.address}/mesh is up" in doctor
            with suppress(FileNotFoundError):  # only Linux has it
                assert PASSWORD not in Path(f"/proc/{status['pid']}/cmdline").read_text()
        finally:
            process.send_signal(signal.SIGTERM)
            process.wait()
        refused = nodes.run("members", "--join", url)
        assert refused.returncode == 3 and "lists no node of this mesh" in " ".join(refused.stderr.split())
        assert PASSWORD not in json.dumps(status) + doctor + refused.stderr


@services
@pytest.mark.parametrize("answer", [b"", b"SSH-2.0\r\n\r\n", b"HTTP/1.0 500 No leader\r\nContent-Length: 0\r\n\r\n"])
async def test_the_next_consul_agent_is_used_if_one_hangs_or_fails(answer: bytes) -> None:
    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer), suppress(ConnectionError):
            await reader.readline()
            writer.write(answer)
            await reader.read()

    with Consul() as consul:
        async with await asyncio.start_server(serve, "127.0.0.1", 0) as broken, asyncio.timeout(NEVER_S):
            url = f"consul://127.0.0.1:{broken.sockets[0].getsockname()[1]},{consul.address}"
            async with opened(url) as writing, opened(url) as reading:
                await writing.announce(ONE, 60)
                await until_listed(reading, ONE)


@services
async def test_a_slow_consul_agent_is_used_if_no_other_answers(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("gossamer.mesh.integrations.registries.consul.ANSWER_S", 0)
    with Consul() as consul:
        for hosts in permutations([consul.address, f"127.0.0.1:{free_port()}"]):
            async with opened(f"consul://{','.join(hosts)}") as registry:
                assert await registry.entries() == []


@services
async def test_a_consul_token_that_sees_no_node_is_reported_and_can_be_replaced(tmp_path: Path) -> None:
    with Consul(password=PASSWORD) as server:
        admin = {"X-Consul-Token": PASSWORD}
        server.http("PUT", "/v1/acl/policy", {"Name": "own", "Rules": 'service "mesh" { policy = "write" }'}, admin)
        token = json.loads(server.http("PUT", "/v1/acl/token", {"Policies": [{"Name": "own"}]}, admin))
        (file := tmp_path / "token").write_text(token["SecretID"])
        async with AsyncExitStack() as stack:
            one, _ = await start(stack, f"consul://{server.address}/mesh?password_file={file}", range(1, 3), 0)
            await until_state("down", one)
            assert "node:read" in str(one.explain())
            file.write_text(PASSWORD)
            await one.wait_for_members(2, NEVER_S)
