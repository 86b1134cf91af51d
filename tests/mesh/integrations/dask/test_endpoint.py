"""Which address a cluster uses, when it moves, and when a firewall is blamed."""

import asyncio
from itertools import product
from types import SimpleNamespace

import pytest

from gossamer.mesh.integrations.dask import endpoint, network
from gossamer.mesh.integrations.dask.endpoint import Endpoint, Place

LAN = "192.168.1.10"
VPN = "10.8.0.6"
OWN = [f"{VPN}:1", f"{LAN}:1", "127.0.0.1:1"]


@pytest.fixture
def routes(monkeypatch):
    """The VPN has the default route. Returns the set of the hosts that answer, and the others stay silent."""
    answering = set()

    async def connect(host, port):
        if host in answering:
            return network.source_towards(host)
        if answering:
            await asyncio.Event().wait()  # the choice must not wait for this one
        return None

    monkeypatch.setattr(network, "source_towards", lambda host: LAN if host.startswith("192.168.1.") else VPN)
    monkeypatch.setattr(network, "connect_to_probe", connect)
    monkeypatch.setattr(network, "OTHER_ADDRESSES_S", 0)
    return answering


@pytest.mark.parametrize(("real", "chosen"), [("192.168.1.20", LAN), ("10.8.0.9", VPN)])
@pytest.mark.parametrize("others", [[], ["172.17.0.1"], ["172.17.0.1", "192.168.1.77", "10.0.3.1"]])
async def test_addresses_that_do_not_answer_never_choose_the_network(routes, real, chosen, others):
    routes.add(real)
    addresses = [f"{host}:1" for host in (*others, real)]
    assert network.choose_host(OWN, [await network.answering(addresses, OWN)]) == chosen


async def test_a_member_behind_a_firewall_still_counts(routes):
    addresses = ["192.168.1.20:1", "172.17.0.1:1"]
    assert await network.answering(addresses, OWN) == addresses


def test_a_firewall_is_blamed_only_where_a_route_exists(monkeypatch):
    monkeypatch.setattr(network, "source_towards", {LAN: "192.168.1.20", network.LOOPBACK: network.LOOPBACK}.get)
    blamed = [host for host in (LAN, VPN, network.LOOPBACK) if "allow incoming" in network.explain_unreached(host)]
    assert blamed == [LAN]


class Scheduler:
    def __init__(self):
        self.hosts = set()
        self.has_data = False
        self.listens_at = None

    async def worker_hosts(self):
        return self.hosts

    async def has_scattered_data(self):
        return self.has_data

    async def move_to(self, host, port):
        self.listens_at = host


@pytest.mark.parametrize(
    ("has_moved", "has_own_worker", "has_other_worker", "has_data"), [*product([False, True], repeat=4)]
)
async def test_a_move_costs_neither_data_nor_a_worker_that_never_lost_its_address(
    monkeypatch, has_moved, has_own_worker, has_other_worker, has_data
):
    async def reserve(host):
        return SimpleNamespace(close=lambda: None), Place(host, 1, 2)

    monkeypatch.setattr(endpoint, "_reserve", reserve)
    node = SimpleNamespace(addresses=["10.0.0.1:1"], members=list)
    scheduler = Scheduler()
    where = Endpoint(SimpleNamespace(node=node))
    await where.open()
    if has_moved:
        node.addresses = ["127.0.0.1:1"]
        assert await where.follow(scheduler, is_any_left_out=True)

    scheduler.hosts = {*[where.place.host] * has_own_worker, *["10.0.0.2"] * has_other_worker}
    scheduler.has_data = has_data and bool(scheduler.hosts)
    node.addresses = [f"{LAN}:1"]
    assert not await where.follow(scheduler, is_any_left_out=False)
    await where.follow(scheduler, is_any_left_out=True)

    would_lose = has_other_worker or scheduler.has_data or (has_own_worker and not has_moved)
    assert (where.place.host == LAN) == (scheduler.listens_at == LAN) == (not would_lose)
