"""What becomes of the duties and the calls of a member whose rights are taken away."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator

import pytest

from gossamer import AccessDenied, Agent, ConsensusRefused, NoQuorum, NotAdmitted, TaskContext
from gossamer.mesh.control.requests.node_requests import Members
from gossamer.mesh.core.diagnosis import diagnose
from gossamer.mesh.extensions.audit.extension import AuditExtension
from gossamer.mesh.extensions.consensus.voter_requests import VotersStatus
from gossamer.sim import World


@pytest.fixture
def world() -> Iterator[World]:
    with World(1, invited=True) as made:
        yield made


@pytest.mark.parametrize("are_down", [False, True])
def test_a_task_continues_when_most_of_its_keepers_are_revoked(world: World, are_down: bool) -> None:
    *out, last = world.spawn(3)
    agent = Agent("clerk")

    @agent.task("ask")
    async def ask(ctx: TaskContext) -> int:
        return await ctx.ask("How many?", returns=int)

    last.process.context.copy().run(last.node.add, agent)
    world.run_for(2.0)
    task = world.run_in(last, last.node.submit("ask"))
    world.run_for(1.0)
    if are_down:
        for each in out:
            each.crash()
        world.run_for(30.0)
    for each in out:
        world.revoke(each.name, at=last)
    world.run_for(10.0)
    world.run_in(last, task.answer(7))
    assert world.run_in(last, task.result(timeout=30)) == 7


def test_errors_name_a_revoked_voter(world: World) -> None:
    a, _ = world.spawn(2)
    world.run_for(2.0)
    world.run_in(a, a.node.voters.found("n1", "n2"))
    world.revoke("n2", at=a)
    world.run_for(3.0)
    with pytest.raises(NoQuorum, match="n2 was revoked"):
        world.run_in(a, a.node.kv("keys").put("key", 1))
    world.run_in(a, a.node.voters.recover())
    with pytest.raises(ConsensusRefused, match="was revoked"):
        world.run_in(a, a.node.voters.add("n2"))


def test_a_node_that_was_revoked_while_offline_accepts_no_work(world: World) -> None:
    a, out = world.spawn(2)
    world.run_for(2.0)
    out.crash()
    world.revoke("n2", at=a)
    out.restart()
    world.run_for(5.0)
    for call in (lambda: out.node.submit("job"), lambda: out.node.blobs.put(b"x"), lambda: out.node.publish("news", 1)):
        with pytest.raises(AccessDenied, match="revoked"):
            world.run_in(out, call())


def test_a_false_refusal_ends_with_the_next_link(world: World) -> None:
    liar, b = world.spawn(2)
    world.run_for(2.0)
    b.crash()
    liar.inside.trust.is_void = lambda signed: True
    b.restart()
    world.run_for(5.0)
    with pytest.raises(AccessDenied):
        world.run_in(b, b.node.publish("news", 1))
    liar.crash()
    world.spawn()
    world.run_for(5.0)
    world.run_in(b, b.node.publish("news", 1))


def test_an_invitation_that_cannot_lower_the_role_is_refused(world: World) -> None:
    a, _ = world.spawn(2)
    world.run_for(2.0)
    a.crash()
    with pytest.raises(NotAdmitted, match="cannot lower"):
        a.restart(invite=world.invite("n1", "reader"))


def test_a_member_refuses_an_invitation_that_would_revoke_it(world: World) -> None:
    a, b = world.spawn(2)
    leaked = world.invite("n1", "admin")
    world.run_for(2.0)
    trust = b.inside.trust

    async def end_unused() -> None:
        trust.add([world.admin.revoke_unused("n1", trust, AuditExtension.of(b.node).context.now_ms())])

    world.run_in(b, end_unused())
    world.run_for(2.0)
    a.crash()
    with pytest.raises(NotAdmitted, match="would revoke"):
        a.restart(invite=leaked)


def test_a_revocation_in_the_simulator_breaks_no_callback(caplog: pytest.LogCaptureFixture) -> None:
    with World(seed=1, invited=True) as world:
        a, b, c = world.spawn(3)
        world.run_in(a, a.node.submit("order", {}))
        world.run_for(2.0)

        async def revoke() -> None:
            world.revoke(c.name, at=a)

        world.revoke(b.name, at=a)
        world.run_in(a, revoke())
        assert a.inside.trust.is_revoked(b.node.id) and a.inside.trust.is_revoked(c.node.id)
    assert "no running event loop" not in caplog.text


@pytest.mark.parametrize("is_offline", [False, True])
def test_a_revoked_node_does_not_blame_voters_or_keepers(world: World, is_offline: bool) -> None:
    a, *_ = world.spawn(3)
    world.run_for(2.0)
    world.run_in(a, a.node.voters.found("n1"))
    task = world.run_in(a, a.node.submit("job"))
    world.run_in(a, a.node.lock("door").acquire())
    (out,) = world.spawn()
    world.run_for(2.0)
    if is_offline:
        out.crash()
        world.revoke(out.name, at=a)
        out.restart()
    else:
        waiting = world.start_in(out, _denied(out.node.lock("door").acquire))
        world.run_for(1.0)
        world.revoke(out.name, at=a)
    world.run_for(30.0)
    assert is_offline or waiting.result()
    world.run_in(out, _denied(lambda: out.node.kv("keys").get("key")))
    world.run_in(out, _denied(lambda: anext(out.node.kv("keys").watch())))
    world.run_in(out, _denied(lambda: out.node.task(task.id).result()))


async def _denied(call: Callable[[], Awaitable[object]]) -> bool:
    with pytest.raises(AccessDenied, match="revoked"):
        await call()
    return True


@pytest.mark.parametrize("is_offline", [False, True])
def test_a_revoked_node_with_a_new_invitation_is_advised_to_use_a_new_directory(world: World, is_offline: bool) -> None:
    a, out = world.spawn(2)
    world.run_for(2.0)
    if is_offline:
        out.crash()
    world.revoke("n2", at=a)
    world.run_for(2.0)
    if not is_offline:
        out.crash()
    with pytest.raises(NotAdmitted, match=r"new.*directory"):
        out.restart(invite=world.invite("n2", "writer"))


@pytest.mark.parametrize("size", [2, 3])
@pytest.mark.parametrize("end", ["stop", "crash"])
def test_doctor_does_not_advise_starting_a_revoked_member(world: World, end: str, size: int) -> None:
    def remedies() -> list[str]:
        members = world.run_in(first, Members().answer(first.node))
        groups = world.run_in(first, VotersStatus().answer(first.node))
        findings = diagnose({"id": str(first.node.id)}, members, first.node.explain(), groups)
        return [finding.remedy for finding in findings if finding.remedy.startswith("start or")]

    first, *_, out = hosts = world.spawn(size)
    world.run_for(2.0)
    world.run_in(first, first.node.voters.found(*(host.name for host in hosts)))
    out.node.register("note").set(1)
    world.run_for(2.0)
    getattr(out, end)()
    world.run_for(30.0)
    assert len(remedies()) == 1  # for the voters
    world.revoke(out.name, at=first)
    assert remedies() == []
    first.stop()
    first.restart()
    world.run_for(10.0)
    assert remedies() == []
