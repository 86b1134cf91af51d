"""The errors of a node that reaches no member name expired certificates, and never a secret that it does not have."""

from __future__ import annotations

import pytest

from gossamer import NoProvider, NotConfirmed, UnknownMember
from gossamer.sim import World

HOLIDAY_S = 10 * 86_400


def errors_of(world: World, shop) -> list[str]:
    shop.node.register("sale").set(1)
    calls = {
        NotConfirmed: lambda: shop.node.space().confirm("one", timeout=10),
        NoProvider: lambda: shop.node.call("price", timeout=10),
        UnknownMember: lambda: shop.node.request("stranger", "price"),
    }
    texts = []
    for error, call in calls.items():
        with pytest.raises(error) as raised:
            world.run_in(shop, call())
        texts.append(str(raised.value))
    return texts


@pytest.mark.parametrize("role", ["reader", "writer"], ids=["with a hub", "without a hub"])
@pytest.mark.parametrize("crashes", [False, True])
@pytest.mark.parametrize("has_expired", [False, True])
def test_an_error_names_the_certificate_only_if_it_has_expired(role: str, crashes: bool, has_expired: bool) -> None:
    with World(1, invited=True) as world:
        (other,) = world.spawn(names=["other"], role=role, discovery=False)
        via = {"bootstrap": other.node.addresses, "discovery": False}
        (office,) = world.spawn(names=["office"], role="admin", **via)
        (shop,) = world.spawn(names=["shop"], **via)
        world.run_for(20)
        for machine in (office, other, shop):
            machine.kill() if crashes else machine.stop()
        for machine in (other, shop) if has_expired else ():
            machine.skew(HOLIDAY_S)
        for machine in (other, shop) if has_expired else (shop,):
            machine.restart()
        world.run_for(60)
        for text in errors_of(world, shop):
            assert "secret" not in text
            assert ("certificate of this node has expired" in text and "(office)" in text) == has_expired, text
            assert not (has_expired and "no other member yet" in text)

        if has_expired:
            office.skew(HOLIDAY_S)
            office.restart()
            world.run_for(120)
            with pytest.raises(NoProvider) as raised:
                world.run_in(shop, shop.node.call("price", timeout=10))
            assert "certificate" not in str(raised.value)
