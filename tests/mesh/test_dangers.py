"""Each dangerous request has a preview that changes nothing, and an entry in the audit log."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from gossamer import ConsensusRefused, Node
from gossamer.mesh.base import own_names
from gossamer.mesh.base.dangers import Removal
from gossamer.mesh.control.server import dispatch
from gossamer.mesh.control.session import pack
from gossamer.mesh.core.control_request import ControlQuery, DangerousRequest
from gossamer.mesh.core.extension import Extension
from gossamer.mesh.extensions.audit.extension import AuditExtension
from gossamer.mesh.extensions.audit.flood import OF_SOURCE_MAX
from gossamer.mesh.extensions.consensus.choices import Choices
from gossamer.mesh.extensions.consensus.extension import ConsensusExtension
from gossamer.sim import SimNode, World
from tests.mesh.extensions.audit.support import logged
from tests.mesh.extensions.audit.test_rights import clerk
from tests.mesh.extensions.folders.support import push

# A new request that is no query must be a ``DangerousRequest`` with a case in ``CASES``, or be entered here.
ORDINARY = """table-put table-add table-delete table-save table-revert table-import table-update table-look-up
    table-unique-write turn-begin turn-stamp turn-renew declared-commit
    turn-hold turn-commit table-batch table-expire table-fill table-clear
    table-defaults folder-push folder-latest folder-pull folder-outcome
    trash-delete trash-revert trash-batch trash-undelete trash-empty
    audit.read audit.heads consensus.etcd consensus.transact voters.list send request publish subscribe tap
    dead-letters redeliver pending-letters invite admission leave cut heal put incr add remove field edit delete
    trust.cut blob-put blob-upload call call-stream explain-call client-plan client-read client-load client-note
    backup check route-dismiss latest-dead-letters pair backup.key-copies compact blob-confirm warming-up
    table-import-missing page-url page-token"""
AUDITED_OTHERWISE = """consensus.lease trust.publish client-submit client-command task-submit task-wish
    task-answer task-signal task-resolve task-batch import-file exec each"""

CASES = {  # the fields of the request, its entry, and words of its preview
    "drop-space": ({"space": "orders"}, "space.dropped", "'orders' (1 at"),
    "retire": ({"member": "b"}, "member.retired", "without b the voters have no majority"),
    "discard-letters": ({"to": "c"}, "letters.discarded", "deleted (1)"),
    "blob-delete": ({}, "blob.deleted", "all copies"),
    "folder-delete": ({"name": "code"}, "folder.deleted", "removed from all members"),
    "drain": ({}, "member.drained", "approve, price, prices, report"),
    "consensus.use": ({"target": "voters"}, "consensus.moved", "tokens can decrease"),
    "voters.found": ({"names": ["a"], "force": True}, "voters.founded", "voters a, b are discarded"),
    "voters.add": ({"name": "c"}, "voters.added", ""),
    "voters.remove": ({"name": "b"}, "voters.removed", "the only copy"),
    "voters.replace": ({"old": "b", "new": "c"}, "voters.replaced", ""),
    "voters.recover": ({"force": True}, "voters.recovered", "writes may be lost"),
    "voters.choose": ({"group": "a"}, "voters.chosen", "voters c are discarded"),
}


@pytest.fixture
def mesh() -> Iterator[World]:
    with World(1, invited=True) as world:
        world.spawn(names=[*"abc"])
        world.run_until(lambda: all(len(host.node.members()) == 3 for host in world.nodes))
        yield world


def ask(world: World, host: SimNode, **fields: Any) -> Any:
    return world.run_in(host, dispatch.decode(pack(fields), Extension.control_of(host.node)).answer(host.node))


def test_no_request_is_taken_as_harmless_by_default() -> None:
    kinds = dispatch.requests_in((*dispatch.CORE, *Extension.control_of(Node())))
    assert {tag for tag, kind in kinds.items() if issubclass(kind, DangerousRequest)} == {*CASES}
    others = {tag for tag, kind in kinds.items() if not issubclass(kind, ControlQuery | DangerousRequest)}
    assert others == {*ORDINARY.split(), *AUDITED_OTHERWISE.split()}


@pytest.mark.parametrize("do", CASES)
def test_a_dangerous_request_is_previewed_and_audited(mesh: World, do: str, tmp_path: Path) -> None:
    fields, event, words = CASES[do]
    a, b, c = mesh.nodes

    async def fill() -> str:
        a.node.add(clerk([]))
        a.node.space("orders").counter("n").increment()
        await a.node.send("c", "tea", durable=True)
        return str(await a.node.blobs.put(b"data"))

    if do == "folder-delete":
        push(mesh, a, tmp_path, {"worker.py": b"pass"})
    request = {"do": do, "ref": mesh.run_in(a, fill()), **fields}
    with mesh.partition([a, b], [c]):
        mesh.run_in(a, a.node.voters.found("a", "b"))
        if do == "voters.choose":
            mesh.run_in(c, c.node.voters.found("c"))
    mesh.run_for(10)
    if do == "voters.found":
        b.crash()
    before = logged(mesh, a, event)
    assert words in " ".join(ask(mesh, a, do="preview", request=request))
    assert logged(mesh, a, event) == before
    ask(mesh, a, **request)
    assert [entry["caller"] for entry in logged(mesh, a, event)[len(before) :]] == ["a"]


def test_a_program_that_deletes_many_blobs_does_not_flood_the_audit_log(mesh: World) -> None:
    host = mesh.nodes[0]

    async def churn() -> None:
        for number in range(OF_SOURCE_MAX + 3):
            await host.node.blobs.delete(await host.node.blobs.put(b"%d" % number))

    mesh.run_in(host, churn())
    assert len(logged(mesh, host, "blob.deleted")) == OF_SOURCE_MAX
    assert sum(entry["blob.deleted"] for entry in logged(mesh, host, "audit.omitted")) == 3


def test_a_command_that_is_refused_after_a_move_to_etcd_changes_no_voters(mesh: World) -> None:
    host = mesh.nodes[0]
    consensus = ConsensusExtension.of(host.node)

    async def move() -> None:
        await host.node.voters.found("a", "b")
        Choices(consensus.context).choose("e7cd", consensus.groups())

    mesh.run_in(host, move())
    before = consensus.groups()
    with pytest.raises(ConsensusRefused, match=r"uses.*etcd"):
        ask(mesh, host, do="voters.remove", name="b")
    assert consensus.groups() == before


def test_no_way_drops_or_overwrites_a_space_of_the_mesh(mesh: World) -> None:
    host = mesh.nodes[0]

    async def restore(name: str) -> None:
        host.node.space(name).restore(host.node.space().export())

    for name in sorted(own_names.SPACES | own_names.CORE_SPACES):
        for work in (host.node.drop_space, restore):
            with pytest.raises(ValueError, match="the mesh"):
                mesh.run_in(host, work(name))
        with pytest.raises(ValueError, match=r"belongs.*mesh"):
            ask(mesh, host, do="delete", space=name, key="charters")
    mesh.run_in(host, restore("orders"))
    assert [entry["space"] for entry in logged(mesh, host, "space.imported")] == ["orders"]


def test_the_voters_are_found_after_an_older_member_has_dropped_their_space(mesh: World) -> None:
    a, b, _ = mesh.nodes
    mesh.run_in(a, a.node.voters.found("a"))
    mesh.run_in(a, a.node.kv("main").put("region", "eu"))
    mesh.run_for(3)
    mesh.run_in(b, AuditExtension.of(b.node).context.renew_space("mesh.voters"))
    (new,) = mesh.spawn(names=["d"])
    mesh.run_for(3)
    with pytest.raises(ConsensusRefused, match="voters already"):
        mesh.run_in(new, new.node.voters.found("d"))
    assert mesh.run_in(new, new.node.kv("main").get("region")) == "eu"


@pytest.mark.parametrize(
    ("names", "down", "ends"),
    [("a", "", True), ("abc", "", False), ("abc", "b", True), ("a", "a", True), ("b", "b", False)],
)
def test_a_removal_ends_only_a_majority_that_needs_the_member(names: str, down: str, ends: bool) -> None:
    voters = [{"id": name, "name": name, "problem": name in down} for name in names]
    assert Removal({"a"}, [], [voters]).ends_majority == ends
