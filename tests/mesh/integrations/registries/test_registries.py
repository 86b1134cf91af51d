"""Nodes and clients with a registry, in the simulator. ``test_registry_drivers.py`` has the real servers."""

from __future__ import annotations

import pytest

from gossamer import (
    Agent,
    Client,
    Hint,
    InvalidUrl,
    MemoryRegistry,
    MeshUnreachable,
    Node,
    Registry,
    RegistryEntry,
    register_registry,
)
from gossamer.mesh.control.requests.node_requests import diagnosis
from gossamer.mesh.extensions.agents.cli.crew import listen_options
from gossamer.mesh.extensions.agents.cli.crew_settings import NodeSettings
from gossamer.mesh.integrations.registries.extension import WITHDRAW_S
from gossamer.mesh.integrations.registries.registry import TTL_S, from_json, to_json
from gossamer.sim import World
from gossamer.sim.convergence import everybody_sees_everybody
from gossamer.transport.address import read_advertised, read_join

SECRET = "the secret of a world"


def spawn(world: World, count: int, registry: Registry, **options):
    return world.spawn(count, bootstrap=[registry], discovery=False, **options)


def listed(world: World, registry: Registry) -> dict[str, RegistryEntry]:
    return {each.name: each for each in world.run(registry.entries())}


def alive(node) -> set[str]:
    return {each.name for each in node.node.members() if each.state == "alive"}


def test_entries_follow_the_nodes() -> None:
    with World(seed=1) as world:
        one, other, third = spawn(world, 3, registry := MemoryRegistry())
        world.run_until(everybody_sees_everybody, within=1.0)

        async def add() -> None:
            one.node.add(Agent("greeter"))
            one.node.add(Agent("cook", namespace="shop"))

        world.run_in(one, add())
        world.run_for(TTL_S / 3)
        agents = "greeter", "shop/cook"
        wanted = RegistryEntry(one.node.addresses, str(one.node.id), "default", "n1", agents)
        assert from_json(to_json(listed(world, registry)["n1"])) == wanted
        other.stop()
        third.crash()
        assert listed(world, registry).keys() == {"n1", "n3"}
        world.run_for(TTL_S)
        assert listed(world, registry).keys() == {"n1"}


def test_an_outage_is_shown_and_ends_by_itself() -> None:
    with World(seed=2) as world:
        one, _ = spawn(world, 2, registry := MemoryRegistry())
        world.run_until(everybody_sees_everybody)
        registry.is_down = True
        [late] = spawn(world, 1, registry)
        world.run_for(2 * TTL_S)
        assert (alive(one), alive(late)) == ({"n1", "n2"}, {"n3"})
        assert [each.text for each in world.run(diagnosis(late.node))] == [
            "no other member is alive",
            "registry python:///MemoryRegistry is down: ConnectionError: the registry is down",
            "the join state of this node is alone: it has found no other members, and acts as a mesh of one",
        ]
        with pytest.raises(TimeoutError, match=r"MemoryRegistry.* down"):
            world.run_in(late, late.node.wait_for_members(2, timeout=0.1))
        assert 'gossamer_adapter_up{kind="registry",url="python:///MemoryRegistry"} 0' in one.node.metrics()
        registry.is_down = False
        world.run_for(6.0)
        assert alive(late) == listed(world, registry).keys() == {"n1", "n2", "n3"}
        assert 'gossamer_adapter_up{kind="registry",url="python:///MemoryRegistry"} 1' in one.node.metrics()


def test_a_registry_that_hangs_delays_a_stop_only_briefly() -> None:
    class Silent(Registry):
        async def entries(self):
            await world.loop.create_future()

    with World(seed=3) as world:
        [one] = spawn(world, 1, Silent())
        began = world.loop.time()
        one.stop()
        assert world.loop.time() - began < WITHDRAW_S + 1


def test_other_meshes_and_junk_are_counted_and_not_dialled() -> None:
    junk = [b"", b"\xff", b"[]", b"[" * 5000, b'{"addresses": 1}', b'{"addresses": ["", "a", "a:0", "\\u001b:1"]}']

    class Shared(MemoryRegistry):
        async def entries(self):
            return [*map(from_json, junk), *await super().entries()]

    with World(seed=4) as world:
        registry = Shared()
        red, blue = spawn(world, 2, registry, mesh="red"), spawn(world, 2, registry, mesh="blue")
        world.run_for(2.0)
        assert (alive(red[0]), alive(blue[0])) == ({"n1", "n2"}, {"n3", "n4"})
        rows = red[0].node.explain()
        assert {each["node"] for each in rows if each["kind"] == "candidate"} <= {str(red[1].node.id)}
        assert rows[-1]["detail"] == "2 entries, 2 of other meshes, 6 unusable"


def test_a_node_that_may_only_read_finds_the_others() -> None:
    class ReadOnly(Registry):
        async def entries(self):
            return [RegistryEntry(first.node.addresses)]

        async def announce(self, entry, ttl):
            raise PermissionError("read only")

    with World(seed=5) as world:
        [first] = world.spawn(1, discovery=False)
        [reader] = spawn(world, 1, ReadOnly())
        world.run_until(everybody_sees_everybody, within=1.0)
        assert reader.node.explain()[-1]["problem"] == "PermissionError: read only"


def test_a_client_reads_the_registry_and_announces_nothing() -> None:
    async def members(name, env, data):
        async with Client(registry, secret=SECRET, env=env, timeout=2.0) as client:
            return [each.name for each in client.members()]

    class Program:
        def __init__(self, name, env, data):
            self.ask = lambda: members(name, env, data)

        async def start(self): ...

        async def stop(self): ...

    with World(seed=6) as world:
        registry = MemoryRegistry()
        [user] = world.spawn(names=["user"], program=Program)
        with pytest.raises(MeshUnreachable, match=r"MemoryRegistry.*no node"):
            world.run_in(user, user.node.ask())
        dead, _ = spawn(world, 2, registry)
        world.run_for(1.0)
        dead.crash()
        assert world.run_in(user, user.node.ask()) == ["n2", "n3"]
        assert listed(world, registry).keys() == {"n2", "n3"}


def test_members_and_registries_receive_the_advertised_address() -> None:
    with World(seed=7) as world:
        [one] = spawn(world, 1, registry := MemoryRegistry())
        [other] = spawn(world, 1, registry, advertise="outside.test:30001, 10.0.0.2")
        world.run_until(everybody_sees_everybody)
        wanted = "outside.test:30001", "10.0.0.2:17470"
        assert one.node.members()[1].addresses == listed(world, registry)["n2"].addresses == wanted
        assert other.node.addresses == ("10.0.0.2:17470",)


def test_the_nodes_of_a_crew_advertise_consecutive_ports() -> None:
    found = listen_options("*:7000", NodeSettings("", ["a", "b"], []), "out:8000,other")
    assert found["b"] == ["--listen=*:7001", "--advertise=out:8001,other:0"]


def test_a_discovery_of_the_program() -> None:
    class Beacon:
        name, is_stopped = "beacon", False

        async def start(self, announcement, on_hint):
            on_hint(Hint(self.name, first.node.addresses))

        def rescan(self): ...

        def explain(self):
            return {"heard": 1}

        async def stop(self):
            self.is_stopped = True

    with World(seed=8) as world:
        [first] = world.spawn(1, discovery=False)
        [second] = world.spawn(1, discovery=(beacon := Beacon()))
        world.run_until(everybody_sees_everybody, within=1.0)
        assert [each["source"] for each in second.node.explain() if "source" in each] == ["bootstrap", "beacon"]
        second.stop()
        assert beacon.is_stopped


def test_a_scheme_of_the_program_gets_its_url() -> None:
    urls = []
    register_registry("inventory", lambda url: urls.append(url) or MemoryRegistry())
    Node(bootstrap="inventory://ann:hush@a/b")
    assert [(each.user, each.password(), each.path) for each in urls] == [("ann", "hush", "b")]


@pytest.mark.parametrize(
    ("given", "addresses", "urls"),
    [
        ("a:1,etcd://b,c:2/x,dns://d e:3", ("a:1", "e:3"), ("etcd://b,c:2/x", "dns://d")),
        (["'consul://a/b', ws://c:1/ # dns://d"], ("c:1",), ("consul://a/b",)),
        ("etcd://u:p#w@a # comment\n#dns://b\nc:1#d", ("c:1",), ("etcd://u:p#w@a",)),
    ],
)
def test_addresses_and_urls_may_be_mixed(given, addresses, urls) -> None:
    assert read_join(given) == (addresses, urls)


def test_an_advertised_port_may_be_left_out() -> None:
    assert read_advertised("a:1,b ::1 [::2] [::3]:4") == (("a", 1), ("b", 0), ("::1", 0), ("::2", 0), ("::3", 4))


@pytest.mark.parametrize(
    ("arguments", "error", "words"),
    [
        ({"bootstrap": "consol://a"}, InvalidUrl, "Use one of consul://"),
        ({"bootstrap": "consul://"}, InvalidUrl, "has no host"),
        ({"bootstrap": "consul://a/b/../c"}, InvalidUrl, "service name"),
        ({"bootstrap": "consul://a?token=hush"}, InvalidUrl, "password_file"),
        ({"bootstrap": "etcd://:hush@a"}, InvalidUrl, "without a user"),
        ({"bootstrap": "etcd://a?ttl=nan"}, InvalidUrl, "from 1 to 3600"),
        ({"bootstrap": "dns://a,b"}, InvalidUrl, "at most 1"),
        ({"bootstrap": "dns://a?server=b"}, InvalidUrl, "not an IP address"),
        ({"bootstrap": [MemoryRegistry]}, TypeError, "or a Registry"),
        ({"discovery": MemoryRegistry()}, TypeError, "as bootstrap="),
        ({"advertise": "0.0.0.0:1"}, ValueError, "others cannot connect"),
        ({"advertise": "17470"}, ValueError, "has no host"),
    ],
)
def test_a_wrong_argument_is_refused_at_once(arguments, error, words) -> None:
    with pytest.raises(error, match=words) as raised:
        Node(**arguments)
    assert "hush" not in str(raised.value)
