"""Rooms in the simulator. The oracle is a plain pycrdt document that receives each edit as it is made."""

from __future__ import annotations

import gc
import weakref
from contextlib import ExitStack, suppress
from itertools import count
from random import Random

import pytest
from pycrdt import Doc, Map, create_update_message

from gossamer import AccessDenied, Closed, NodeConfig, SpaceReadOnly, StateConfig, TryAgain, UsageError
from gossamer.mesh.integrations.yjs import update_log
from gossamer.sim import SimNode, World
from gossamer.sim.convergence import converged, everybody_sees_everybody
from gossamer.yjs import RoomLimits, Rooms, text_offset
from tests.mesh.integrations.yjs.editor import Editor, serving, splice, text_of


def seeds(default: int, soak: int) -> list:
    return [*range(default), *(pytest.param(seed, marks=pytest.mark.soak) for seed in range(default, soak))]


@pytest.fixture
def small_logs(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(update_log, "CHUNK_BYTES", 100)
    monkeypatch.setattr(update_log, "UPDATES_MAX", 4)


def random_edit(rng: Random, doc: Doc) -> bytes:
    text = str(text_of(doc))
    start = rng.randint(0, len(text))
    end = start + rng.choice([0, 0, 2, 40])
    inserted = "".join(rng.choices("abcé😀", k=rng.choice([0, 1, 3, 150])))
    return splice(doc, len(text[:start].encode()), len(text[:end].encode()), inserted)


def stored(member: SimNode) -> dict[str, bytes]:
    return member.node.space("yjs").get("updates/note", {})


def stored_text(world: World, member: SimNode) -> str:
    async def read() -> str:
        async with Rooms(member.node) as rooms:
            return str(text_of(await rooms.open("note")))

    return world.run_in(member, read())


@pytest.mark.parametrize("seed", seeds(3, 50))
def test_every_edit_survives_cuts_crashes_failed_writes_and_compaction(seed: int, small_logs: None) -> None:
    rng = Random(seed)
    config = NodeConfig(state=StateConfig(seal_items=2, fold_frames=8, absent_log_bytes_max=4096))
    oracle = Doc()
    clients = count(1)
    with World(seed) as world, ExitStack() as cut:
        members = world.spawn(3, config=config)
        world.run_until(everybody_sees_everybody)
        rooms = {member: Rooms(member.node) for member in members}
        homes: dict[Editor, SimNode] = {}

        def move(editor: Editor) -> None:
            home = homes[editor] = rng.choice(members)
            editor.connect(world, home, rooms[home])

        def edit(editor: Editor) -> None:
            update = random_edit(rng, editor.doc)
            oracle.apply_update(update)
            editor.send(create_update_message(update))
            world.run_for(rng.choice([0.0005, 0.003, 0.05]))

        for _ in range(3):
            move(Editor(next(clients)))
        faults = rng.sample(["cut", "heal", "move", "crash", "fail", "leave"] * 3, k=18)
        for fault in faults:
            editor = rng.choice(list(homes))
            home = homes[editor]
            for typist in (*rng.choices(list(homes), k=3), editor):
                edit(typist)
            match fault:
                case "cut":
                    cut.close()
                    world.run_until(everybody_sees_everybody, within=120.0)
                    cut.enter_context(world.partition([home], [other for other in members if other is not home]))
                    world.run_for(5.0)
                case "heal":
                    cut.close()
                    world.run_for(5.0)
                case "move":
                    move(editor)
                case "crash":
                    home.crash(rng.choice(["kept", "lost"]))
                    home.restart()
                    rooms[home] = Rooms(home.node)
                    for orphan in [orphan for orphan in homes if homes[orphan] is home]:
                        move(orphan)
                case "fail":
                    visitor = Editor(next(clients)).connect(world, home, rooms[home])  # it will not resend
                    world.run_for(12.0)
                    with home.failing_disk():
                        edit(visitor if visitor.channel.code is None else editor)
                        world.run_for(0.1)
                        with suppress(SpaceReadOnly):
                            home.node.counter("the fault bites").increment()
                        world.run_for(2.0)
                    world.run_for(10.0)
                case "leave":  # for good, since a client that stays would repair any loss
                    world.run_for(12.0)
                    if editor.channel.code is None:
                        editor.send(None)
                        del homes[editor]
                        move(Editor(next(clients)))
        cut.close()
        world.run_for(30.0)
        for editor in homes:
            if editor.channel.code is not None:
                move(editor)
        world.run_until(converged, within=120.0)
        world.run_for(5.0)
        expected = str(text_of(oracle))
        assert {str(editor.text) for editor in homes} == {expected}
        assert {stored_text(world, member) for member in members} == {expected}
        assert {str(text_of(world.run_in(member, rooms[member].open("note")))) for member in members} == {expected}


@pytest.mark.parametrize("seed", seeds(6, 300))
def test_updates_count_in_any_order(seed: int, small_logs: None, monkeypatch: pytest.MonkeyPatch) -> None:
    if seed % 2:
        monkeypatch.setattr(update_log, "OVERHEAD_MAX", 0)  # each compaction writes a snapshot
    rng = Random(seed)
    docs = [Doc(client_id=client) for client in (1, 2, 3)]
    oracle = Doc()
    updates = []
    for doc in rng.choices(docs, k=25):
        doc.apply_update(rng.choice(docs).get_update())
        updates.append(random_edit(rng, doc))
        oracle.apply_update(updates[-1])
    rng.shuffle(updates)
    with World(seed) as world:
        [member], [rooms] = serving(world, 1)
        doc = world.run_in(member, rooms.open("note"))
        sender = Editor(4).connect(world, member, rooms)
        watcher = Editor(5)

        async def edit_in_python() -> bytes:
            return random_edit(rng, doc)

        for index, update in enumerate(updates):
            sender.send(create_update_message(update))
            world.run_for(0.05)
            if index % 5 == 0:
                oracle.apply_update(world.run_in(member, edit_in_python()))
            if index == 12:
                watcher.connect(world, member, rooms)
        assert str(text_of(doc)) == str(watcher.text) == stored_text(world, member) == str(text_of(oracle))


def test_a_failed_write_closes_the_clients_and_is_repeated() -> None:
    with World(0) as world:
        [member, other], [rooms, _] = serving(world, 2)
        doc = world.run_in(member, rooms.open("note"))
        editor = Editor(1).connect(world, member, rooms)

        async def edit() -> None:
            text_of(doc).insert(0, "python ")
            with pytest.raises(SpaceReadOnly):
                await rooms.flush()

        with member.failing_disk():
            editor.edit(0, 0, "browser")
            world.run_for(0.5)
            assert editor.channel.code == Editor(2).connect(world, member, rooms).channel.code == 1013
            world.run_in(member, edit())
        world.run_for(20.0)
        assert stored_text(world, other) == Editor(3).connect(world, member, rooms).text_at_sync == "python browser"


def test_only_its_writer_sweeps_an_incomplete_update(small_logs: None) -> None:
    with World(0) as world:
        [writer, other], [rooms, other_rooms] = serving(world, 2)
        world.run_in(writer, rooms.open("note"))
        space = writer.node.space("yjs")
        key = f"hash {space.actor} 2#000000"
        space.map("updates/note").update({key: b"half", "unreadable": b"\1\1"})
        world.run_for(1.0)
        writer.kill()
        Editor(1).connect(world, other, other_rooms).edit(0, 0, "x" * 500)
        world.run_for(12.0)
        assert key in stored(other)
        writer.restart()
        Editor(2).connect(world, writer, Rooms(writer.node)).edit(0, 0, "x")
        world.run_for(12.0)
        assert key not in stored(other) and "unreadable" in stored(other)
        assert stored_text(world, other) == "x" * 501


def test_deleted_content_and_reconnects_take_no_space() -> None:
    with World(0) as world:
        [member], [rooms] = serving(world, 1)
        world.run_in(member, rooms.open("note"))
        editor = Editor(1).connect(world, member, rooms)
        editor.edit(0, 0, "x" * 100_000)
        for _ in range(100):
            editor.edit(0, len(editor.text), "y")
            world.run_for(0.05)
        before = stored(member)
        assert 0 < sum(map(len, before.values())) < 3000
        editor.connect(world, member, rooms)
        assert stored(member) == before


def test_initial_content_appears_once_and_stays_deleted() -> None:
    def initial(name: str, doc: Doc) -> None:
        text_of(doc).insert(0, f"# {name}")

    with World(0) as world:
        [ann, ben], [at_ann, at_ben] = serving(world, 2, initial=initial)
        with world.partition([ann], [ben]):
            first = Editor(1).connect(world, ann, at_ann)
            second = Editor(2).connect(world, ben, at_ben)
            world.run_for(15.0)
            assert first.text_at_sync == second.text_at_sync == "# note"
            first.edit(0, 2, "")
        world.run_for(60.0)
        assert str(first.text) == str(second.text) == "note"


def test_initial_content_that_varies_is_refused() -> None:
    numbers = count()
    with World(0) as world:
        [member], [rooms] = serving(
            world, 1, initial=lambda name, doc: doc.get("map", type=Map).update({"n": next(numbers)})
        )
        with pytest.raises(ValueError, match="different updates"):
            world.run_in(member, rooms.open("note"))
        assert rooms.names() == []


@pytest.mark.parametrize("replicas", [None, 1])
def test_a_new_node_has_the_content_and_authors_when_it_reports_synced(replicas: int | None) -> None:
    with World(0) as world:
        [member], [rooms] = serving(world, 1)
        member.node.space("yjs", replicas=replicas)
        Editor(1).connect(world, member, rooms, user="ann").edit(0, 0, "hello")
        world.run_for(15.0)
        [new] = world.spawn(1)
        new_rooms = Rooms(new.node)
        editor = Editor(2).connect(world, new, new_rooms, user="ben")
        world.run_for(15.0)
        assert editor.text_at_sync == "hello"
        assert new_rooms.authors("note") == {1: "ann"}


def test_presence_reaches_late_clients_and_ends_with_its_connection() -> None:
    with World(0) as world:
        [here, there], [rooms, other_rooms] = serving(world, 2)
        ann = Editor(1).connect(world, here, rooms)
        ann.announce(1, b'"ann"')
        world.run_for(3.0)
        ben = Editor(2).connect(world, there, other_rooms)
        world.run_for(2.0)
        cal = Editor(3).connect(world, there, other_rooms)
        assert ann.presence == ben.presence == cal.presence == {1: b'"ann"'}

        cal.announce(1, b'"ann"', client=1)  # clients repeat what they receive
        cal.send(None)
        world.run_for(1.0)
        assert ben.presence == {1: b'"ann"'}
        ann.send(None)
        world.run_for(1.0)
        assert ben.presence == {1: b"null"}
        ann.connect(world, there, other_rooms).announce(1, b'"ann"')
        world.run_for(1.0)
        assert ann.presence == {1: b"null"}, "which makes y-websocket raise its clock"

        ben.received.clear()
        mover = Editor(4).connect(world, here, rooms)
        for clock in range(100):
            mover.announce(clock, b"%d" % clock)
            world.run_for(0.01)
        world.run_for(1.0)
        assert ben.presence[4] == b"99" and len(ben.received) < 10

        ben.received.clear()
        world.run_for(25.0)
        assert ben.received, "y-websocket reconnects after 30 s of silence"


@pytest.mark.parametrize("role", ["writer", "reader"])
def test_a_reader_or_the_client_of_a_reading_node_cannot_write(role: str) -> None:
    with World(0) as world:
        [member] = world.spawn(names=["ann"], invite=world.invite("ann", role))
        rooms = Rooms(member.node, initial=lambda name, doc: text_of(doc).insert(0, "new"))
        reader = Editor(1).connect(world, member, rooms, read_only=role == "writer")
        reader.edit(0, 0, "no")
        world.run_for(15.0)
        assert rooms.names() == [] and reader.channel.code is None
        assert any(b"not saved" in message for message in reader.received)


@pytest.mark.parametrize(
    "message",
    [
        b"",
        b"\7",
        b"\0\2\3\1\1\5",
        b"\0\2\0",
        b"\0\2\7\0\0",
        b"\0\0\5\xff\xff\xff\xff\7",
        b"\1\5\1\1\1\1{",
        b"\1" + b"\xff" * 9,
    ],
)
def test_an_invalid_message_closes_its_sender_and_stores_nothing(message: bytes) -> None:
    with World(0) as world:
        [member], [rooms] = serving(world, 1)
        world.run_in(member, rooms.open("note"))
        good, bad = (Editor(client).connect(world, member, rooms) for client in (1, 2))
        bad.send(message)
        good.edit(0, 0, "fine")
        world.run_for(1.0)
        assert (good.channel.code, bad.channel.code) == (None, 4400)
        assert len(stored(member)) == 1 and stored_text(world, member) == "fine"


def test_the_limits_hold_and_free_again() -> None:
    limits = RoomLimits(room_bytes_max=1000, queue_bytes_max=500, connections_max=2, loaded_rooms_max=1)
    with World(0) as world:
        [member], [rooms] = serving(world, 1, limits=limits)
        world.run_in(member, rooms.open("note"))
        writer, slow, third = (Editor(client).connect(world, member, rooms) for client in (1, 2, 3))
        assert third.channel.code == 1013
        slow.channel.is_stalled = True
        writer.edit(0, 0, "a" * 900)
        writer.edit(0, 900, "")
        writer.edit(0, 0, "b" * 900)
        writer.edit(0, 0, "c" * 900)
        world.run_for(1.0)
        assert (slow.channel.code, writer.channel.code) == (1013, 4413)
        assert slow.connect(world, member, rooms).text_at_sync == "b" * 900
        slow.send(None)
        with pytest.raises(TryAgain, match="loaded_rooms_max"):
            world.run_in(member, rooms.open("other"))
        rooms.release("note")
        world.run_for(0.1)
        world.run_in(member, rooms.open("other"))


def test_an_idle_room_leaves_memory() -> None:
    with World(0) as world:
        [member], [rooms] = serving(world, 1)

        async def use() -> weakref.ref:
            doc = await rooms.open("note")
            rooms.release("note")
            return weakref.ref(doc)

        doc = world.run_in(member, use())
        world.run_for(11.0)
        gc.collect()
        assert doc() is None


def test_a_failing_observer_loses_no_edit_and_a_stopped_node_takes_none() -> None:
    with World(0) as world:
        [member], [rooms] = serving(world, 1)
        doc = world.run_in(member, rooms.open("note"))
        subscription = doc.observe(lambda event: 1 / 0)
        editor = Editor(1).connect(world, member, rooms)
        editor.edit(0, 0, "kept")
        world.run_for(1.0)
        doc.unobserve(subscription)
        assert stored_text(world, member) == "kept"
        world.run_in(member, member.node.stop())
        world.run_for(1.0)
        assert editor.channel.code == 1001
        with pytest.raises(ExceptionGroup) as raised:
            text_of(doc).insert(0, "late")
        assert raised.group_contains(Closed)


@pytest.mark.parametrize("is_own_text", [True, False])
def test_an_insertion_inside_a_character_raises_and_spares_the_room(is_own_text: bool) -> None:
    with World(0) as world:
        [member], [rooms] = serving(world, 1)
        text = text_of(world.run_in(member, rooms.open("note")))
        editor = Editor(1).connect(world, member, rooms)
        editor.edit(0, 0, "" if is_own_text else "é😀ab")
        world.run_for(1.0)

        async def edit() -> None:
            text.insert(0, "é😀ab" if is_own_text else "")
            before = stored(member)
            for offset in (3, 0):
                with pytest.raises(ExceptionGroup) as raised:
                    text.insert(offset, "|")
                assert raised.group_contains(ValueError, match="text_offset")
            assert stored(member) == before
            text_of(await rooms.open("note")).insert(0, ">")

        world.run_in(member, edit())
        world.run_for(1.0)
        editor.edit(9, 9, "c")
        world.run_for(1.0)
        assert Editor(2).connect(world, member, rooms).text_at_sync == stored_text(world, member) == ">é😀abc"


def test_offsets_count_as_python_and_javascript_do() -> None:
    for index, utf16_index in enumerate([0, 1, 3, 4]):
        text = text_of(Doc())
        text.insert(0, "é😀a")
        text.insert_embed(0, {"image": "x"})
        assert text_offset(text, index + 1) == text_offset(text, utf16_index + 1, utf16=True)
        text.insert(text_offset(text, index + 1), "|")
        assert str(text) == "é😀a"[:index] + "|" + "é😀a"[index:]
    for wrong in (-1, 3, 7):
        with pytest.raises(IndexError):
            text_offset(text, wrong, utf16=True)


@pytest.mark.slow
def test_5000_rooms_are_open_on_two_nodes() -> None:
    names = [f"room {number}" for number in range(5000)]

    async def open_all(rooms: Rooms) -> list[Doc]:
        return [await rooms.open(name) for name in names]

    async def write_all(rooms: Rooms) -> None:
        for name in names:
            text_of(await rooms.open(name)).insert(0, name)

    with World(0) as world:
        [writer, reader], [rooms, other_rooms] = serving(world, 2)
        docs = world.run_in(reader, open_all(other_rooms))
        world.run_in(writer, write_all(rooms))
        world.run_for(10.0)
        assert [str(text_of(doc)) for doc in docs] == names
        assert other_rooms.names() == sorted(names)


@pytest.mark.slow
def test_1000_letters_in_3_mb_send_under_1_mb() -> None:
    rng = Random(0)
    sizes = []
    with World(0) as world:
        [writer, reader], [rooms, other_rooms] = serving(world, 2)
        doc = world.run_in(reader, other_rooms.open("note"))
        editor = Editor(1).connect(world, writer, rooms)
        editor.edit(0, 0, rng.randbytes(1_500_000).hex())
        world.run_until(lambda: len(text_of(doc)) == 3_000_000, within=30.0)
        world.trace.is_kept = True
        world.network.overhear = lambda text, frame: sizes.append(len(frame))
        for position in range(10, 1010):
            editor.edit(position, position, "x")
            world.run_for(0.1)
        assert str(text_of(doc)) == str(editor.text)
        assert len(sizes) > 1000 and sum(sizes) < 1_000_000
        assert len(stored(reader)) < 100


@pytest.mark.parametrize("is_remote", [False, True])
@pytest.mark.parametrize("inserted", ["", "new"])
def test_a_restore_takes_no_edit_from_a_room_in_use(is_remote: bool, inserted: str) -> None:
    with World(0) as world:
        members, [rooms, _] = serving(world, 2)
        doc = world.run_in(members[0], rooms.open("note"))
        space = members[is_remote].node.space("yjs")

        async def edit(start: int, end: int, text: str) -> None:
            splice(doc, start, end, text)
            await rooms.flush()

        world.run_in(members[0], edit(0, 0, "an old"))
        world.run_for(2.0)
        backup = space.export()
        world.run_in(members[0], edit(3, 6, inserted))
        world.run_for(2.0)
        space.restore(backup)
        world.run_in(members[0], edit(0, 2, "later"))
        world.run_for(2.0)
        assert {stored_text(world, member) for member in members} == {f"later {inserted}"}


# Recorded from Yjs: the second half of the emoji is replaced, and then 100 by 250.
SPLIT_EMOJI = [
    b"\1\1\t\0\4\1\4text\x13" + "Hi 😀 pay 100 now\0".encode(),
    b"\0\1\t\1\4\1",
    b"\1\1\t\x11\xc4\t\4\t\5\3\xef\xbf\xbd\0",
    b"\0\1\t\1\n\3",
    b"\1\1\t\x12\xc4\t\x0c\t\r\x03250\0",
]


@pytest.mark.parametrize("seed", seeds(4, 60))
def test_a_clients_edit_inside_an_emoji_spares_the_other_text(seed: int, small_logs: None) -> None:
    rng = Random(seed)
    with World(seed) as world:
        members, all_rooms = serving(world, 2)
        servers = list(zip(members, all_rooms, strict=True))
        docs = [world.run_in(member, rooms.open("note")) for member, rooms in servers]
        senders = [Editor(1).connect(world, *server) for server in servers]
        for sender in senders:
            sender.channel.is_stalled = True  # its own pycrdt would split the emoji
        for update in rng.sample(SPLIT_EMOJI, k=5) if seed else SPLIT_EMOJI:
            rng.choice(senders).send(create_update_message(update))
            world.run_for(rng.choice([0.0005, 0.5]))
        world.run_for(2.0)
        texts = {str(text_of(doc)) for doc in docs}
        texts |= {Editor(2).connect(world, *server).text_at_sync for server in servers}
        texts |= {stored_text(world, member) for member in members}
        [text] = texts
        assert text.replace("\ufffd", "") == "Hi  pay 250 now"


def test_an_xml_hook_is_refused_by_name() -> None:
    with World(0) as world:
        [member], [rooms] = serving(world, 1)
        editor = Editor(1).connect(world, member, rooms)
        editor.edit(0, 0, "before")
        editor.send(create_update_message(b"\1\1\t\0\7\1\1h\5\5chart\0"))
        world.run_for(15.0)
        assert editor.channel.code == 4400 and "Y.XmlHook" in editor.channel.reason
        assert Editor(2).connect(world, member, rooms).text_at_sync == "before"


def test_edits_that_build_on_those_of_a_revoked_member_stay() -> None:
    with World(0) as world:
        members = [world.spawn(names=[name], invite=world.invite(name, "writer"))[0] for name in ("ann", "ben", "cal")]
        ann, ben, cal = members
        world.run_for(15.0)
        honest = Editor(1).connect(world, ben, Rooms(ben.node))
        revoked = Editor(2).connect(world, cal, Rooms(cal.node))
        with world.partition([ann], [ben, cal]):
            world.run_for(20.0)
            revoked.edit(0, 0, "cal")
            world.run_for(2.0)
            honest.edit(3, 3, " ben")
            world.revoke("cal", at=ann)
            world.run_for(3.0)
        world.run_for(60.0)
        assert stored_text(world, ann) == stored_text(world, ben) == "cal ben"


@pytest.mark.parametrize(("role", "error"), [("reader", AccessDenied), ("writer", UsageError)])
def test_a_refused_edit_of_the_program_reaches_neither_the_room_nor_its_clients(role: str, error: type) -> None:
    with World(0) as world:
        [member] = world.spawn(names=["ann"], invite=world.invite("ann", role))
        rooms = Rooms(member.node)
        editor = Editor(1).connect(world, member, rooms)
        text = text_of(world.run_in(member, rooms.open("note")))
        with pytest.raises(ExceptionGroup) as raised:
            text.insert(0, "no")
        world.run_for(2.0)
        assert raised.group_contains(error)
        assert (rooms.names(), str(text_of(editor.doc)), editor.channel.code) == ([], "", None)


def test_the_edits_that_wait_for_a_failing_disk_are_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("gossamer.mesh.integrations.yjs.room.UNSAVED_EDITS_MAX", 2)

    async def type_letter() -> None:
        text_of(await rooms.open("note")).insert(0, "a")

    with World(0) as world:
        [member], [rooms] = serving(world, 1)
        with member.failing_disk():
            for _ in range(2):
                world.run_in(member, type_letter())
                world.run_for(0.5)
            with pytest.raises(ExceptionGroup) as raised:
                world.run_in(member, type_letter())
        world.run_for(30.0)
        assert raised.group_contains(SpaceReadOnly)
        assert stored_text(world, member) == "aa"
