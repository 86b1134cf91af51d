"""Voters on simulated nodes. They replicate a counter, which shows every lost or repeated command."""

from __future__ import annotations

import asyncio
import subprocess
import sys
from collections.abc import Coroutine, Iterator, Sequence
from typing import Any

import pytest

from gossamer import Node
from gossamer.mesh.base.waits import wait_until
from gossamer.mesh.extensions.consensus.base.errors import ConsensusRefused, NoQuorum, OutcomeUnknown
from gossamer.mesh.extensions.consensus.extension import ConsensusExtension
from gossamer.mesh.extensions.consensus.group import replica, sessions
from gossamer.mesh.extensions.consensus.group.group import Group
from gossamer.sim import World
from gossamer.sim.node import SimNode


class Counter:
    value = 0

    def apply(self, command: bytes) -> bytes:
        self.value += 1
        return self.snapshot()

    def advance(self, generation: int) -> None:
        self.value += 1000

    def snapshot(self) -> bytes:
        return b"%d" % self.value

    def restore(self, snapshot: bytes) -> None:
        self.value = int(snapshot)

    def read(self, query: bytes, now: float) -> bytes:
        return self.snapshot()

    def peek(self, query: bytes) -> bytes | None:
        return self.snapshot() if self.value > int(query) else None

    def lead(self, now: float) -> None:
        pass

    def due(self, now: float) -> Sequence[bytes]:
        return ()


def program(name: str, **options: Any) -> Node:
    node = Node(name, secret="the secret of a world", **options)
    ConsensusExtension.of(node).new_machine = Counter
    return node


def group(node: SimNode) -> Group:
    return ConsensusExtension.of(node.node).group


class Mesh:
    def __init__(self, world: World) -> None:
        self.world, self.nodes = world, world.spawn(4)
        self.client = self.nodes[3]
        world.run_until(lambda: all(len(each.node.members()) == 4 for each in self.nodes), within=10.0)

    def run(self, work: Any, node: SimNode | None = None) -> Any:
        async def main() -> Any:
            return await work(group(node or self.client))

        return self.world.run_in(node or self.client, main())

    def count(self, node: SimNode | None = None, timeout: float = 5.0) -> int:
        return int(self.run(lambda it: it.propose(b"+", what="a write", timeout=timeout), node))

    def read(self) -> int:
        return int(self.run(lambda it: it.read(b"", what="a read", timeout=5.0)))

    def voters(self) -> dict[str, str]:
        return {each.name: each.problem for each in self.run(lambda it: it.voters.list())}

    def roles(self) -> list[SimNode]:
        """The leader, then the followers."""
        rows = sorted(self.run(lambda it: it.voters.list()), key=lambda each: not each.leader)
        assert rows[0].leader
        return [self.world.named(each.name) for each in rows]


@pytest.fixture
def bare() -> Iterator[Mesh]:
    with World(seed=1, program=program) as world:
        yield Mesh(world)


@pytest.fixture
def mesh(bare: Mesh) -> Mesh:
    bare.run(lambda it: it.voters.found("n1", "n2", "n3"))
    assert bare.count() == 1
    return bare


def many(it: Group, count: int) -> Coroutine[Any, Any, Any]:
    async def main() -> list[int]:
        results = await asyncio.gather(*(it.propose(b"+", what="a write", timeout=10.0) for _ in range(count)))
        return sorted(map(int, results))

    return main()


def test_founding_is_checked_and_can_be_repeated(bare: Mesh) -> None:
    with pytest.raises(NoQuorum, match="voters found"):
        bare.count()
    bare.world.spawn(names=["diskless"], data=None)
    with pytest.raises(ConsensusRefused, match="no disk"):
        bare.run(lambda it: it.voters.found("n1", "diskless"))
    bare.run(lambda it: asyncio.gather(it.voters.found("n1", "n2", "n3"), it.voters.found("n3", "n2", "n1")))
    bare.run(lambda it: it.voters.found("n1", "n2", "n3"), bare.nodes[0])
    with pytest.raises(ConsensusRefused, match="voters already: n1, n2, n3"):
        bare.run(lambda it: it.voters.found("n4"))
    assert [bare.count(each) for each in bare.nodes] == [1, 2, 3, 4]
    bare.nodes[0].stop()
    bare.run(lambda it: it.voters.found("n1", "n2", "n3"))


def test_a_founding_that_one_member_cannot_store_founds_nothing(bare: Mesh) -> None:
    bare.nodes[2].failing_disk()
    with pytest.raises(ConsensusRefused, match=r"n3 .*agree"):
        bare.run(lambda it: it.voters.found("n1", "n2", "n3", timeout=2.0))
    assert not any(group(each).is_bootstrapped for each in bare.nodes)
    bare.run(lambda it: it.voters.found("n1", "n2", "n4"))
    assert bare.count() == 1


def test_calls_share_entries_and_survive_compaction_and_a_power_cut(
    mesh: Mesh, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(replica, "LOG_BYTES_MIN", 500)
    assert mesh.run(lambda it: many(it, 1500)) == [*range(2, 1502)]
    assert mesh.run(lambda it: it.voters.status())[0].commit < 10
    for each in mesh.roles():
        each.crash()
    for each in mesh.nodes[:3]:
        each.restart()
    assert mesh.count(timeout=20.0) == 1502


@pytest.mark.parametrize(("fault", "within"), [("stop", 0.2), ("kill", 0.5), ("pause", 2.5), ("failing_disk", 2.5)])
def test_another_voter_takes_over(mesh: Mesh, fault: str, within: float) -> None:
    getattr(mesh.roles()[0], fault)()
    assert mesh.count(timeout=within) == 2
    assert mesh.read() == 2


@pytest.mark.parametrize("has_expired", [False, True])
def test_a_repeated_command_has_one_effect(mesh: Mesh, has_expired: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sessions, "SESSIONS_MAX", 1 if has_expired else 2)
    leader, follower, _ = mesh.roles()

    async def lose_the_answer(it: Group) -> asyncio.Task[bytes]:
        monkeypatch.setattr(it.forwarder, "on_results", lambda note: None)
        return asyncio.ensure_future(it.propose(b"+", what="a write", timeout=5.0))

    task = mesh.run(lose_the_answer)
    mesh.world.run_for(0.1)
    assert mesh.count(follower) == 3
    monkeypatch.delattr(group(mesh.client).forwarder, "on_results")
    leader.kill()
    mesh.world.run_until(task.done, within=5.0)
    assert isinstance(task.exception(), OutcomeUnknown) if has_expired else task.result() == b"2"
    assert mesh.count() == 4


def test_without_a_majority_calls_name_the_missing_voters(mesh: Mesh) -> None:
    _, *followers = mesh.roles()
    for each in followers:
        each.crash()
    for is_in_doubt in (True, False):
        began = mesh.world.now
        with pytest.raises(NoQuorum) as raised:
            mesh.count(timeout=3.0)
        assert round(mesh.world.now - began, 9) <= 3.0  # virtual time is in nanoseconds
        assert raised.value.missing == tuple(each.name for each in followers)
        assert raised.value.may_take_effect == is_in_doubt
    assert mesh.run(lambda it: it.peek(b"0", what="a read", timeout=1.0)) == b"1"
    with pytest.raises(NoQuorum):
        mesh.run(lambda it: it.peek(b"1", what="a watch", timeout=1.0, wait=5.0))


def test_a_waiting_query_ends_with_the_next_command(mesh: Mesh) -> None:
    assert mesh.run(lambda it: it.peek(b"1", what="a watch", timeout=1.0, wait=0.2)) is None
    both = mesh.run(lambda it: asyncio.gather(it.peek(b"1", what="a watch", timeout=1.0, wait=5.0), many(it, 1)))
    assert both == [b"2", [2]]


def test_voters_are_added_and_removed_down_to_the_last(mesh: Mesh) -> None:
    mesh.run(lambda it: it.voters.add("n4"))
    for name in ("n1", "n2", "n3"):
        mesh.run(lambda it, name=name: it.voters.remove(name))
    with pytest.raises(ConsensusRefused, match="last voter"):
        mesh.run(lambda it: it.voters.remove("n4"))
    mesh.run(lambda it: it.voters.replace("n4", "n1"))
    assert (mesh.voters(), mesh.count()) == ({"n1": ""}, 2)


@pytest.mark.parametrize("loss", ["wiped", "replaced", "backup"])
def test_a_voter_that_forgot_entries_takes_no_part_until_it_is_replaced(mesh: Mesh, loss: Any) -> None:
    leader, victim, _ = mesh.roles()
    backup = victim.machine.disk.copy()
    assert [mesh.count(), mesh.count()] == [2, 3]
    mesh.world.run_for(0.5)
    victim.crash("lost" if loss == "backup" else loss)
    if loss == "backup":
        victim.machine.disk.restore(backup)
    victim.restart()
    mesh.world.run_for(15.0 if loss == "replaced" else 4.0)
    problems = {
        "wiped": "has lost its data",
        "replaced": "runs with a new data directory",
        "backup": "was restored from a backup",
    }
    assert mesh.voters()[victim.name] == problems[loss]
    mesh.run(lambda it: it.voters.replace(victim.name, victim.name))
    assert mesh.voters() == {"n1": "", "n2": "", "n3": ""}
    leader.kill()
    assert mesh.count() == 4


def test_a_voter_that_shows_no_problem_gets_a_new_log_unless_it_is_needed(mesh: Mesh) -> None:
    """A voter from a backup that had not noticed it yet kept its log, and failed after `replace` had returned."""
    leader, victim, other = mesh.roles()
    before = group(victim).replica
    mesh.run(lambda it: it.voters.replace(victim.name, victim.name))
    assert before.raft.me not in group(leader).replica.raft.config.servers
    assert mesh.voters() == {"n1": "", "n2": "", "n3": ""}
    other.kill()
    with pytest.raises(NoQuorum, match=f"{other.name} does not answer. Nothing changed"):
        mesh.run(lambda it: it.voters.replace(victim.name, victim.name, timeout=1.0))
    mesh.run(lambda it: it.voters.remove(other.name))
    with pytest.raises(ConsensusRefused, match="its log"):
        mesh.run(lambda it: it.voters.replace(victim.name, victim.name))
    assert mesh.count() == 2


def test_groups_that_were_founded_apart_decide_nothing_until_one_is_chosen(bare: Mesh) -> None:
    one, _, other, _ = bare.nodes
    with bare.world.partition(bare.nodes[:2], bare.nodes[2:]):
        for each in (one, other):
            bare.run(lambda it, name=each.name: it.voters.found(name), each)
        assert [bare.count(one), bare.count(other), bare.count(other)] == [1, 1, 2]
    bare.world.run_until(lambda: all(len(group(each).directory.groups) == 2 for each in (one, other)), within=30.0)
    for each in (one, other):
        with pytest.raises(NoQuorum, match="voters choose"):
            bare.count(each)
    bare.run(lambda it: it.voters.choose("n1"), other)
    assert bare.count(other) == 1002


def test_numbers_still_grow_after_a_majority_is_lost(mesh: Mesh) -> None:
    with pytest.raises(ConsensusRefused, match=r"nothing.*recovery"):
        mesh.run(lambda it: it.voters.recover())
    leader, follower, survivor = mesh.roles()
    mesh.world.run_for(0.1)
    survivor.kill()
    assert mesh.count() == 2
    leader.kill()
    follower.kill()
    survivor.restart()
    mesh.world.run_for(3.0)
    mesh.run(lambda it: it.voters.recover())
    assert (mesh.voters(), mesh.count()) == ({survivor.name: ""}, 1002)
    leader.restart()
    follower.restart()
    mesh.world.run_for(3.0)
    assert mesh.count(leader) == 1003
    survivor.kill()
    mesh.run(lambda it: it.voters.found("n4", force=True))
    assert mesh.count() == 1001


def test_a_damaged_log_takes_no_part(mesh: Mesh) -> None:
    victim = mesh.roles()[1]
    victim.stop()
    assert victim.rot(1000, spare=lambda table, key: table != "voters" or not key.startswith(b"r"))
    victim.restart()
    mesh.world.run_for(3.0)
    assert (mesh.voters()[victim.name], mesh.count()) == ("has a damaged log", 2)


def test_a_voter_continues_when_its_disk_has_space_again(mesh: Mesh) -> None:
    leader, follower, _ = mesh.roles()
    full = follower.failing_disk()
    assert mesh.count() == 2
    leader.kill()
    with pytest.raises(NoQuorum, match=f"{follower.name} cannot write to its disk"):
        mesh.run(lambda it: it.read(b"", what="a read", timeout=2.0))
    full.remove()
    assert mesh.count(timeout=30.0) == 3


WITHOUT_VOTERS = """
import sys
from gossamer.mesh.extensions.consensus.extension import ConsensusExtension
from gossamer.mesh.extensions.consensus.voter_requests import VotersStatus
from gossamer.sim import World

with World(seed=1) as world:
    for each in world.spawn(2):
        assert world.run_in(each, VotersStatus().answer(each.node)) == []
        each.node.metrics()
    world.run_for(5.0)
late = ("gossamer.mesh.extensions.consensus.group", "gossamer.mesh.extensions.consensus.raft")
print([name for name in sys.modules if name.startswith(late)])
"""


@pytest.mark.slow
def test_a_mesh_without_voters_loads_nothing_that_has_a_timer_or_sends() -> None:
    assert subprocess.check_output([sys.executable, "-c", WITHOUT_VOTERS], text=True) == "[]\n"


async def test_a_member_that_has_never_used_the_voters_stops_without_an_error(tmp_path, caplog) -> None:
    local = {"listen": "127.0.0.1:0", "discovery": False}
    async with (
        Node("voter", data=tmp_path / "voter", **local) as voter,
        Node("member", data=tmp_path / "member", bootstrap=voter.addresses, **local) as member,
    ):
        await member.space().ready()
        await voter.voters.found("voter", force=True)
        await wait_until(lambda: ConsensusExtension.of(member).is_bootstrapped, 0.05)
    assert not [record for record in caplog.records if record.exc_info]
