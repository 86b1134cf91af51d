"""The mesh gets another secret: its state stays, whoever knew which part of it, and who comes later gets all of it."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest

from gossamer.mesh.base.errors import DataOfAnotherMesh
from gossamer.mesh.base.messages import Have
from gossamer.mesh.protocol.effects import Forked
from gossamer.mesh.protocol.facts import LogForked, LogRenewed, StateLost
from gossamer.mesh.state.base import records
from gossamer.mesh.state.replica.logs import secret_change
from gossamer.mesh.state.replica.logs.secret_change import KEY, META, MeshRecord, belong, check_secret
from gossamer.mesh.state.replica.model.snapshot import Snapshot
from gossamer.transport import identity
from gossamer.transport.frame import NO_LONGER_KNOWN, is_signed_frame, parse, parse_stub, prefixed
from gossamer.transport.identity import Identity, Mesh
from tests import inside
from tests.mesh.state import harness
from tests.mesh.state.harness import MESH, Disk, Peer, Table, forged, frames_of, slot_of

SECOND = replace(MESH, id=b"the second id...")
THIRD = replace(MESH, id=b"the third id....")


@pytest.fixture(params=["its id was kept", "no id was kept"])
def first(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Mesh | None:
    """What a first life is started with: by this release, or as by one that kept no id, and named logs otherwise."""
    if request.param == "its id was kept":
        return MESH
    monkeypatch.setattr(identity, "LOG_BEGINS", b"")
    return None


def again(peer: Peer, mesh: Mesh | None) -> Peer:
    """``peer`` started anew, with what it has on disk."""
    peer.crash()
    return Peer(peer.table, peer.name, disk=peer.disk, mesh=mesh)


def agree(table: Table, *peers: Peer) -> None:
    """Let them exchange what they have: all end with the same, and nobody says a word against another."""
    table.link_all()
    table.repair()
    assert len({peer.space().digest() for peer in peers}) == 1
    heads = [
        {origin: log.head for origin, log in inside.replicas(peer.spaces)["main"].logs.items() if log.head.seq}
        for peer in peers
    ]
    assert all(each == heads[0] for each in heads), "equal states have equal vectors, or repair never rests"
    assert [fault for peer in peers for fault in peer.faults] == []


def test_a_newcomer_gets_all_that_was_there_before(first: Mesh | None) -> None:
    """Also what the owner compacted already, and of every space."""
    table = Table()
    a, b = Peer(table, "a", mesh=first, fold_frames=4, fold_bytes=64), Peer(table, "b", mesh=first)
    table.link_all()
    for _ in range(12):
        a.space().counter("n").increment()
        b.space("other").list("l").append(1)
        table.env.run_for(1.0)
    a.space().set("s").add("x")
    table.env.run_for(0.1)
    assert inside.replicas(a.spaces)["main"].logs[slot_of(a).origin].floor.seq
    a, b, new = again(a, SECOND), again(b, SECOND), Peer(table, "new", mesh=SECOND)
    assert a.space().value == {"n": 12, "s": ["x"]}
    agree(table, a, b, new)
    assert new.space().value == {"n": 12, "s": ["x"]}
    assert new.space("other").value == {"l": [1] * 12}
    a.space().counter("n").increment()
    table.env.run_for(0.1)
    assert new.space().value["n"] == 13
    assert not a.told(LogRenewed)


def test_members_who_knew_different_parts_join_them(first: Mesh | None) -> None:
    """One changes long after the other, with writes of its own, and writes go on in between."""
    table = Table()
    a, b = Peer(table, "a", mesh=first), Peer(table, "b", mesh=first)
    table.link_all()
    a.space().counter("n").increment()
    table.env.run_for(0.1)
    table.isolate(b)
    a.space().counter("n").increment(10)
    b.space().counter("n").increment(100)
    table.env.run_for(0.1)
    a = again(a, SECOND)
    a.space().counter("n").increment(1000)
    table.env.run_for(0.1)
    b.space().counter("n").increment(10_000)
    table.env.run_for(0.1)
    b = again(b, SECOND)
    table.heal()
    agree(table, a, b, Peer(table, "new", mesh=SECOND))
    assert a.space().value == {"n": 11_111}


@pytest.mark.parametrize("then", [SECOND, THIRD], ids=["the same secret", "a third"])
def test_data_of_a_release_that_went_on_under_a_new_secret_is_taken_in_whole(
    monkeypatch: pytest.MonkeyPatch, then: Mesh
) -> None:
    """It left frames of both secrets in one log, and did not write down which."""
    monkeypatch.setattr(identity, "LOG_BEGINS", b"")
    table = Table()
    a = Peer(table, "a")
    frames_of(a, 2)
    with monkeypatch.context() as as_before:
        as_before.setattr(harness, "belong", lambda *each: None)
        a = again(a, SECOND)
    a.space().counter("n").increment(10)
    table.env.run_for(0.1)
    a = again(a, then)
    agree(table, a, new := Peer(table, "new", mesh=then))
    assert new.space().value == {"n": 12}


def test_it_may_change_again_and_back_and_a_newcomer_has_all() -> None:
    table = Table()
    a = Peer(table, "a", mesh=MESH)
    for number, mesh in enumerate([SECOND, MESH, THIRD, None, SECOND]):
        frames = 1 + number % 2
        for _ in range(frames):
            a.space().list("l").append(number)
            table.env.run_for(0.1)
        if mesh is not None:
            a = again(a, mesh)
    table.env.run_for(0.1)
    agree(table, a, new := Peer(table, "new", mesh=SECOND))
    assert new.space().value == {"l": [0, 1, 1, 2, 3, 3, 4]}


def test_rights_and_names_stay_with_who_had_them() -> None:
    table = Table()
    a, b = Peer(table, "a", mesh=MESH), Peer(table, "b", mesh=MESH)
    table.link_all()
    a.space().bounded_counter("left").increment(10)
    actor = b.space().actor
    a.space().bounded_counter("left").transfer(4, to=actor)
    table.env.run_for(0.1)
    a, b = again(a, SECOND), again(b, SECOND)
    table.link_all()
    assert b.space().actor == actor
    b.space().bounded_counter("left").decrement(4)
    a.space().bounded_counter("left").decrement(6)
    table.env.run_for(0.1)
    agree(table, a, b, Peer(table, "new", mesh=SECOND))
    assert a.space().value == {"left": 0}


def test_nothing_that_was_signed_under_the_former_id_is_taken_from_a_link() -> None:
    """Not even from a member: who was shut out can add nothing."""
    table = Table()
    out, a = Peer(table, "out", mesh=MESH), Peer(table, "a", mesh=MESH)
    table.link_all()
    (one,) = frames_of(out, 1)
    table.env.run_for(0.1)
    table.isolate(out)
    a, liar = again(a, SECOND), Peer(table, "liar", mesh=SECOND)
    later = forged(out, 2, parse(one).digest, 50)
    a.receive(liar.id, later)
    table.env.run_for(0.1)
    assert a.space().value == {"n": 1}
    assert a.faults == [(liar.id, "a frame must be signed by its origin")]
    assert not is_signed_frame(prefixed(later, MESH.id))  # so it is not read as one


def test_no_member_vouches_for_more_than_the_owner_signed() -> None:
    """A sequence that nobody can check counts only for logs of releases that kept no id."""
    table = Table()
    a, b = Peer(table, "a", mesh=SECOND), Peer(table, "b", mesh=SECOND)
    a.space().counter("n").increment()
    table.env.run_for(0.1)
    (raw,) = a.spaces.logs.frames_after(slot_of(a), 0, 1 << 20) or []
    state = inside.replicas(a.spaces)["main"].doc.snapshot()
    stub = parse_stub(prefixed(parse(raw).stub(), NO_LONGER_KNOWN))
    sealed = Snapshot("main", {stub.origin: stub}, state).seal(b.identity, SECOND)
    with pytest.raises(Exception, match="signed by their origins"):
        Snapshot.check(b.id, "main", sealed, SECOND, table.env.suite)
    proven = parse_stub(parse(raw).stub())
    sealed = Snapshot("main", {stub.origin: proven}, state).seal(b.identity, SECOND)
    Snapshot.check(b.id, "main", sealed, SECOND, table.env.suite)


# -- two histories ---------------------------------------------------------------------------------------------------


def forked(first: Mesh | None) -> tuple[Table, Peer, Peer, Peer]:
    """a has proof that one wrote two histories; late was away then, and holds one of them."""
    table = Table()
    table.pushes = False
    one, a, late = (Peer(table, name, mesh=first) for name in ("one", "a", "late"))
    frames = frames_of(one, 3)
    for peer in (a, late):
        for raw in frames:
            peer.receive(one.id, raw)
    table.env.run_for(0.1)
    table.isolate(late)
    a.receive(one.id, forged(one, 2, parse(frames[0]).digest, 50))
    table.env.run_for(0.1)
    assert a.told(LogForked) and a.space().value == {"n": 1}
    a.space().counter("n").increment(10)
    late.space().counter("n").increment(100)
    table.env.run_for(0.1)
    one.crash()
    table.pushes = True
    return table, a, late, one


def test_the_proof_of_two_histories_outlives_the_secret() -> None:
    table, a, late, one = forked(MESH)
    a, late, new = again(a, SECOND), again(late, SECOND), Peer(table, "new", mesh=SECOND)
    table.heal()
    agree(table, a, late, new)
    assert new.space().value == {"n": 111}
    origin = slot_of(one).origin
    for peer in (a, late, new):
        assert peer.fed(Forked) == [Forked(origin)], "one that counts it in its vector never agrees with the others"


def test_a_proof_that_nobody_can_check_any_more_is_told_to_nobody(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(identity, "LOG_BEGINS", b"")
    table, a, late, _ = forked(None)
    a, late, new = again(a, SECOND), again(late, SECOND), Peer(table, "new", mesh=SECOND)
    table.heal()
    agree(table, a, late, new)
    assert new.space().value["n"] in (111, 113)
    assert not any(peer.fed(Forked) for peer in (a, late, new))


# -- disks -----------------------------------------------------------------------------------------------------------


def test_an_older_copy_that_was_written_to_apart_keeps_both_histories() -> None:
    """Its backup was put back under the former secret, and written to alone; it meets the others under the new one."""
    table = Table()
    a, b = Peer(table, "a", mesh=MESH), Peer(table, "b", mesh=MESH)
    table.link_all()
    a.space().counter("n").increment()
    table.env.run_for(0.1)
    backup = a.disk.copy()
    for _ in range(3):
        a.space().counter("n").increment(10)
        table.env.run_for(0.1)
    table.isolate(b)
    a.crash()
    a = Peer(table, "a", disk=backup, mesh=MESH)
    a.space().counter("n").increment(100)
    table.env.run_for(0.1)
    a, b = again(a, SECOND), again(b, SECOND)
    table.heal()
    table.link_all()
    own = slot_of(a).origin
    head = inside.replicas(b.spaces)["main"].logs[own].head
    a.spaces.peer_holds(b.id, [Have("main", own, head.seq, head.hash)])  # its vector, at link-up
    agree(table, a, b)
    assert a.space().value == {"n": 131}
    assert {"amount": 100} not in [write.fields for write in a.space().rejected_writes()]
    assert not a.told(LogForked) + b.told(LogForked) + a.told(StateLost)


class PowerCut(Exception):
    """Before a commit."""


@pytest.mark.parametrize("then", [MESH, SECOND, THIRD], ids=["back", "on", "a third"])
@pytest.mark.parametrize("goes_back", [False, True])
def test_a_crash_at_any_commit_of_the_change_harms_nothing(
    monkeypatch: pytest.MonkeyPatch, first: Mesh | None, goes_back: bool, then: Mesh
) -> None:
    """Whether the id is new or was there before, and whatever secret the next start has."""
    monkeypatch.setattr(secret_change, "COMMIT_BYTES", 300)  # a frame or two a commit
    table = Table()
    a = Peer(table, "a", mesh=first)
    for _ in range(7):
        a.space().counter("n").increment()
        table.env.run_for(0.01)
    a.crash()
    if goes_back:
        belong(a.disk, a.identity, SECOND, "data", bytes)
    to = MESH if goes_back else SECOND

    def gate(commits: int) -> None:
        if commits == cut:
            raise PowerCut

    for cut in range(20):  # noqa: B007 - in ``gate``
        disk = a.disk.copy()  # type: ignore[attr-defined]
        disk.gate = gate
        try:
            belong(disk, a.identity, to, "data", bytes)
        except PowerCut:
            disk.gate = lambda commits: None
        else:
            break
        back, new = Peer(table, "a", disk=disk, mesh=then), Peer(table, "new", mesh=then)
        for _, raw in disk.scan(records.FRAMES, b""):
            assert parse(raw).former == NO_LONGER_KNOWN or parse(raw).is_authentic(then, table.env.suite)
        agree(table, back, new)
        assert new.space().value == {"n": 7}
        back.crash()
        new.crash()
    assert cut > 2


def test_a_mistake_in_a_secret_leaves_no_trace(first: Mesh | None) -> None:
    table = Table()
    a = Peer(table, "a", mesh=first)
    raws = frames_of(a, 3)
    a = again(again(a, THIRD), MESH)
    assert a.spaces.logs.frames_after(slot_of(a), 0, 1 << 20) == raws


def test_only_a_directory_with_another_secret_is_refused(first: Mesh | None) -> None:
    """Also data that does not record its secret, whose signatures show it."""
    table = Table()
    a = Peer(table, "a", mesh=first)
    frames_of(a, 3)
    check_secret(a.disk, a.identity, MESH, "data", ())
    check_secret(a.disk, a.identity, SECOND, "data", (MESH.id,))  # its id came from an invitation
    with pytest.raises(DataOfAnotherMesh, match="another secret"):
        check_secret(a.disk, a.identity, SECOND, "data", ())


# -- another name ----------------------------------------------------------------------------------------------------

OTHER = replace(SECOND, name="other", tag=b"othertag")


def disk_of(mesh: Mesh | None, writes: int = 1) -> Disk:
    table = Table()
    a = Peer(table, "a", mesh=mesh, fold_frames=3, fold_bytes=4096)
    for _ in range(writes):
        a.space().counter("n").increment()
        table.env.run_for(1.0)
    disk: Any = a.disk
    return disk


@pytest.mark.parametrize("writes", [1, 3])
def test_another_name_is_another_mesh_and_nothing_is_changed(first: Mesh | None, writes: int) -> None:
    disk = disk_of(first, writes)
    before = disk.copy()
    with pytest.raises(
        DataOfAnotherMesh, match=r"data belongs to .*, not to 'other'; nothing was changed\. Start"
    ) as told:
        belong(disk, Identity(b"a".ljust(32, b"."), Table().env.suite), OTHER, "data", bytes)
    assert told.value.owner == ("test" if first else "")
    assert inside.values(disk) == inside.values(before)


def test_data_without_a_name_is_refused_only_for_what_it_shows() -> None:
    """A release that kept no names let a node move to another one: then it belongs to both. And who wrote nothing,
    belongs to any."""
    a = Identity(b"a".ljust(32, b"."), Table().env.suite)
    belong(disk_of(None, 0), a, OTHER, "data", bytes)
    disk = disk_of(None)
    ((_, raw),) = disk.scan(records.FRAMES, b"")
    disk.commit([(records.FRAMES, b"\4more" + bytes(48), raw[:2] + OTHER.tag + raw[10:])])
    belong(disk, a, OTHER, "data", bytes)
    assert MeshRecord.unpack(disk.get(META, KEY) or b"") == MeshRecord((OTHER.id,), "other")
    assert {parse(raw).former for _, raw in disk.scan(records.FRAMES, b"")} == {NO_LONGER_KNOWN}
