"""Sites that are never online together share their tables through a read-only hub, whose logs stay bounded."""

from __future__ import annotations

from dataclasses import dataclass

import pytest

from gossamer import NodeConfig, SpaceNotReady, StateConfig
from gossamer.sim import SimNode, World
from tests.mesh.state.test_absent_members import log_bytes
from tests.sim.hub.sites import Sites

UNIT = 2048
BOUND = 64 * UNIT
# A hub in a minority exceeds the bound until a lease ends. It must end within a shift, as a crash loses a minute of it.
CONFIG = NodeConfig(state=StateConfig(lease_s=10.0, fold_bytes=UNIT, absent_log_bytes_max=UNIT, durable_every_s=1.0))


@dataclass
class Sale:
    receipt: bytes


class Shops:
    """One member at each site, and the records that all should have."""

    def __init__(self, world: World, *names: str) -> None:
        self.world = world
        self.rng = world.seed.stream("shops")
        self.sites = Sites(world, [[name] for name in names], config=CONFIG)
        self.members = self.sites.spawn()
        self.sites.meet()
        self.expected: dict[str, Sale] = {}

    def sell(self, shop: SimNode, count: int, size: int = 1000) -> None:
        sales = {str(len(self.expected) + number): Sale(self.rng.randbytes(size)) for number in range(count)}
        shop.node.table("sales", Sale).update(sales)
        self.expected.update(sales)
        self.world.run_for(12.0)

    def catch_up(self, shop: SimNode) -> None:
        self.world.run_until(lambda: len(shop.node.table("sales", Sale)) == len(self.expected), within=90.0)
        assert dict(shop.node.table("sales", Sale)) == self.expected

    def switch_off(self, member: SimNode) -> None:
        self.rng.choice((member.stop, member.kill, member.crash))()


@pytest.mark.parametrize(
    "seed", [pytest.param(seed, marks=pytest.mark.slow if seed < 4 else pytest.mark.soak) for seed in range(60)]
)
def test_each_shift_gets_all_earlier_writes(seed: int) -> None:
    """The sites write more than the hub may keep. With an odd seed, one of them never returns."""
    with World(seed) as world:
        shops = Shops(world, "a", "b", "c")
        hub = shops.sites.hub
        if seed % 4 >= 2:
            shops.sell(shops.members[0], 5000, size=1)  # a large table is stored in blocks
            world.run_for(20.0)
        working = shops.members[: 3 - seed % 2]
        for shop in shops.members:
            if shop in working:
                shops.switch_off(shop)
            else:
                shop.stop()
        restart_rate = 1.0 if seed < 4 else shops.rng.choice((0.0, 0.3, 1.0))
        for shop in working * (18 // len(working)):
            shop.restart()
            shops.catch_up(shop)
            shops.sell(shop, 10)
            shops.switch_off(shop)
            if shops.rng.random() < restart_rate:
                shops.switch_off(hub)
                hub.restart()
            world.run_for(5.0)
            assert log_bytes(hub) < BOUND


@pytest.mark.parametrize("how", ["stop", "crash"])
def test_writes_from_an_outage_of_the_hub_reach_the_next_shift(how: str) -> None:
    with World(0) as world:
        shops = Shops(world, "office", "shop")
        office, shop = shops.members
        shop.stop()
        getattr(shops.sites.hub, how)()
        world.run_for(30.0)
        shops.sell(office, 20)
        shops.sites.hub.restart()
        shops.catch_up(shops.sites.hub)
        office.stop()
        shop.restart()
        shops.catch_up(shop)


def test_a_reader_that_is_no_keeper_keeps_no_backlog() -> None:
    with World(0) as world:
        shops = Shops(world, "office", "shop")
        office, shop = shops.members
        (display,) = shops.sites.spawn(["display"], role="reader", keeper=False)
        world.run_for(10.0)
        shop.stop()
        shops.sell(office, 20)
        shops.catch_up(display)
        assert log_bytes(office) < UNIT
        assert log_bytes(display) < UNIT < log_bytes(shops.sites.hub)


def test_a_site_beyond_the_bound_learns_which_writer_it_needs() -> None:
    with World(0) as world:
        shops = Shops(world, "office", "shop")
        office, shop = shops.members
        shop.stop()
        shops.sell(office, 80)
        assert log_bytes(shops.sites.hub) < UNIT
        office.stop()
        shop.restart()
        world.run_for(10.0)
        with pytest.raises(SpaceNotReady, match="offline: office"):
            world.run_in(shop, shop.node.space().ready(timeout=5))
        office.restart()
        shops.catch_up(shop)
        world.run_in(shop, shop.node.space().ready())
