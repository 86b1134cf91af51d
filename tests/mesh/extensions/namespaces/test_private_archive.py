"""The archive holds copies of private data: mirrors, and what ended before a namespace became private."""

import pytest

from gossamer import ArchiveQuery, MemoryArchive
from gossamer.mesh.integrations.archive.extension import ArchiveExtension
from gossamer.mesh.trust.statements import Privacy
from gossamer.sim import World
from tests.mesh.extensions.namespaces.test_private import HR, Team
from tests.sim.checkers.wiretap import mark
from tests.sim.scenarios.private import grant, withdraw

SPACE = f"{HR}/{mark('space')}"


@pytest.mark.parametrize("kind", ["key", "task", "event", "call"])
def test_the_archive_shows_private_rows_only_inside(kind):
    with World(seed=1, invited=True) as world:
        team = Team(world, is_private=False, archive=True, archive_calls="bodies")
        id, _ = team.work()
        team.sign(grant("mirror"), grant("friend", "read"), Privacy(HR))
        (late,) = world.spawn(names=["late"], archive=True)
        (mirror,) = world.spawn(names=["mirror"], archive=MemoryArchive(), mirror=SPACE)
        team.on(team.ben, lambda it: it.space(SPACE).register("b").set(mark("value", 2)), then_s=5.0)

        def history(member, caller=None):
            """``caller``: a client, or a visitor of the page."""

            async def ask(node):
                with ArchiveExtension.of(node).context.rights.guard.acting_for(caller or node.id):
                    return await node.history(kind=kind, id=id if kind == "event" else "")

            return team.on(member, ask)

        assert history(team.ben)
        assert history(mirror, "friend")
        assert not history(mirror, "stranger")
        assert not history(team.out)
        assert not history(late)
        for member in (mirror, team.ann, team.ben, team.out):
            member.stop()
            world.run_for(10.0)
        assert not team.tap.kinds("late") & {"space", "value"}
        assert not team.on(late, lambda it: ArchiveExtension.of(it).archiver.local.find(ArchiveQuery()))


def test_hidden_rows_do_not_end_a_list_early():
    with World(seed=1, invited=True) as world:
        team = Team(world)
        team.sign(grant("mirror"))
        world.spawn(names=["mirror"], archive=MemoryArchive(), mirror=[SPACE, "main"])
        team.on(team.ann, lambda it: it.register("public").set(1), then_s=5.0)
        team.on(team.ann, lambda it: [it.space(SPACE).register(str(key)).set(1) for key in range(9)], then_s=5.0)
        assert len(team.on(team.ben, lambda it: it.history(kind="key"))) == 10
        found = team.on(team.out, lambda it: it.history(kind="key", limit=1))
        assert [row.id for row in found] == ["public"]
        assert not found.has_more


def test_a_mirror_continues_when_its_node_is_inside_again():
    with World(seed=1, invited=True) as world:
        team = Team(world)
        team.sign(grant("mirror"))
        (mirror,) = world.spawn(names=["mirror"], archive=MemoryArchive(), mirror=SPACE)
        team.on(team.ann, lambda it: it.space(SPACE).register("key").set(1), then_s=5.0)
        withdraw(world, team.ann, "mirror")
        world.run_for(10.0)
        team.sign(grant("mirror", at_ms=1))
        team.on(team.ann, lambda it: it.space(SPACE).register("key").set(2), then_s=15.0)
        assert [row.value for row in team.on(mirror, lambda it: it.history(kind="key"))] == [2]
