"""What each control request allows, and what becomes of those of commands when their member fails."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from gossamer import Agent, AnswerLost, Node, TaskContext
from gossamer.mesh.cli.input.own_client import answer_through, items_through
from gossamer.mesh.control.server.dispatch import CORE, requests_in
from gossamer.mesh.control.session import Channel, Lost
from gossamer.mesh.core.control_request import ControlRequest
from gossamer.mesh.core.extension import Extension
from gossamer.sim import World
from tests.mesh.control.test_client import connect
from tests.mesh.extensions.tasks.support import start

# By what a client needs. A star marks those that may be repeated. A new request must be entered here.
ALLOWED = {
    "this machine": """invite admission leave retire cut heal drop-space put incr add remove field edit delete send
        tap pair check compact backup backup.key-copies table-import table-update table-look-up import-file
        table-import-missing warming-up page-url page-token
        folder-push folder-latest folder-pull folder-delete folder-outcome exec each
        request publish dead-letters redeliver pending-letters discard-letters drain blob-put consensus.etcd""",
    "admin": "audit.read audit.heads latest-dead-letters",
    "writer": """blob-upload blob-delete* consensus.transact consensus.lease* voters.found voters.add voters.remove
        voters.replace route-dismiss voters.choose voters.recover consensus.use""",
    "reader": """status* members* explain* topology* findings* readiness* metrics* metrics-history* agent-metrics*
        agents* pools* watch-mesh* trace* traces* history* questions* task-list* client-list* spaces* subscribe
        blob-get* blob-list* consensus.read* consensus.watch* voters.list* voters.status* client-now* member-rights*
        attach* watch-agents* routes* schedules* locks* kv-keys* largest-blobs* folder-list* task-batch
        dask-machines* exec-members* trust.statements* trust.cut trust.publish blob-confirm declared-report*""",
    "by its fields": """preview*
        get* keys* text* dump* digest* watch space-content* space-value* call call-stream explain-call*
        task-submit task-show* task-wish task-answer task-signal
        task-resolve task-watch* client-plan* client-submit client-read*
        client-load* client-note* client-command* export table-export
        table-get* table-changed* table-select* table-watch table-put table-add table-delete table-save table-revert
        table-scan* table-share*
        table-batch table-get-many* table-expire table-lacking* table-fill table-clear table-defaults
        table-scan* table-share* table-unique-write table-duplicates* table-holders*
        declared-share* declared-commit declared-name* declared-class-tables* declared-class-columns*
        declared-duplicates* declared-skipped*
        turn-begin* turn-stamp* turn-renew* turn-hold* turn-commit
        trash-delete trash-revert trash-batch trash-list* trash-undelete trash-empty
        sql* sql-copy* sync-status* sync-confirm* sql-preview* space-tables* table-records* table-count*""",
}


async def test_each_request_declares_its_right_and_whether_it_may_be_repeated() -> None:
    class Undeclared(ControlRequest, frozen=True, tag="undeclared"): ...

    declared = {}
    for tag, kind in {**requests_in((*CORE, *Extension.control_of(Node()))), "undeclared": Undeclared}.items():
        right = (await kind.need(kind, None)).role if kind.need is ControlRequest.need else "by its fields"
        if not kind.for_clients:
            assert right == "admin", tag
            right = "this machine"
        declared[tag + "*" * kind.repeatable] = right
    assert declared.pop("undeclared") == "this machine"
    assert declared == {tag: right for right, tags in ALLOWED.items() for tag in tags.split()}


def define(agent: Agent) -> None:
    @agent.task("job")
    async def job(ctx: TaskContext) -> list[int]:
        return [await ctx.ask("x?", returns=int), await ctx.ask("y?", returns=int)]

    @agent.capability("look", idempotent=True)
    async def look() -> str:
        return "seen"

    @agent.capability("pay")
    async def pay() -> None: ...


@pytest.fixture
def mesh(world: World, monkeypatch: pytest.MonkeyPatch) -> SimpleNamespace:
    """``ask(lost, …)`` is a command's request. Its member disconnects instead of sending answer number ``lost``."""
    members = start(world, 3, define)
    user = connect(world, members[0])
    end = Channel.end
    drops: list[bool] = []

    def end_or_drop(channel: Channel, *answer: object) -> None:
        if drops and drops.pop(0):
            channel.session.close()
        end(channel, *answer)

    def ask(lost: int, do: str, **fields: object) -> object:
        drops[:] = [False] * lost + [True]
        answer = world.run_in(user, answer_through(user.node, do, fields))
        assert not drops
        world.run_for(1.0)
        return answer

    monkeypatch.setattr(Channel, "end", end_or_drop)
    return SimpleNamespace(ask=ask, user=user)


@pytest.mark.parametrize("lost", range(7))
def test_a_command_changes_a_task_once_whichever_answer_is_lost(mesh: SimpleNamespace, lost: int) -> None:
    id = mesh.ask(lost % 2, "task-submit", name="job")["id"]
    mesh.ask(lost, "task-answer", id=id[:8], value=1)
    assert [task["id"] for task in mesh.ask(0, "task-list")["tasks"]] == [id]
    assert mesh.ask(0, "task-show", id=id)["question"] == "y?"


def test_a_command_repeats_only_what_is_declared_harmless(mesh: SimpleNamespace) -> None:
    assert mesh.ask(0, "call", capability="look") == "seen"
    assert "traces" in mesh.ask(0, "traces")
    with pytest.raises(AnswerLost):
        mesh.ask(0, "call", capability="pay")
    with pytest.raises(Lost):
        mesh.ask(0, "voters.found", names=["n1", "n2", "n3"])


def test_a_watched_task_continues_at_another_member(world: World, mesh: SimpleNamespace) -> None:
    id = mesh.ask(0, "task-submit", name="job")["id"]

    async def watch() -> list[int]:
        return [event["seq"] async for event in items_through(mesh.user.node, "task-watch", {"id": id})]

    watching = world.start_in(mesh.user, watch())
    world.run_for(1.0)
    mesh.ask(0, "task-wish", id=id, want="cancel")
    world.run_until(watching.done)
    assert watching.result() == world.run_in(mesh.user, watch()) != []
