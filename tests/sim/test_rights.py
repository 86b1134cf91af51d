"""Grants and private namespaces in a simulated world."""

from __future__ import annotations

import pytest

from gossamer import AccessDenied
from gossamer.sim import World


def test_a_private_namespace_keeps_its_writes_and_follows_the_grants() -> None:
    with World(invited=True) as world:
        ann, ben, cal = world.spawn(names=["ann", "ben", "cal"])
        cal.node.space("hr/main").counter("n").increment()
        world.run_for(5.0)
        world.grant("ann", "namespace", "hr", at=ann)
        world.grant("ben", "namespace", "hr", at=ann, read_only=True)
        world.make_private("hr", at=ann)
        world.run_for(5.0)
        ann.node.space("hr/main").counter("n").increment()
        world.run_until(lambda: ben.node.space("hr/main").counter("n").value == 2, within=60.0)
        for each in (ben, cal):
            with pytest.raises(AccessDenied):
                each.node.space("hr/main").counter("n").increment()


def test_mistakes_are_named() -> None:
    with World() as world:
        (ann,) = world.spawn()
        with pytest.raises(ValueError, match="invited=True"):
            world.grant("ann", "space", "main", at=ann)
        with pytest.raises(ValueError, match="got 'spaces'"):
            world.grant("ann", "spaces", "main", at=ann)  # type: ignore[arg-type]
        with pytest.raises(ValueError, match="be private"):
            world.make_private("default", at=ann)
