"""The rights of a client that uses tables in a mesh by invitation, and a member that does not know its requests."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from dataclasses import dataclass
from typing import Any

import pytest

from gossamer import AccessDenied, Client, ClientTable, MeshError, RecordChange
from gossamer.mesh.base import own_names
from gossamer.mesh.trust.statements import Role
from gossamer.sim import World
from gossamer.sim.node import SimNode
from tests import inside
from tests.sim.scenarios.private import withdraw


@dataclass
class Note:
    title: str
    pages: int = 1


@dataclass
class RatedNote(Note):
    stars: int = 0


Use = Callable[[ClientTable[Note]], Awaitable[Any]]

TEA, COFFEE = Note("Tea", 2), Note("Coffee", 3)


async def begin_watch(notes: ClientTable[Note]) -> None:
    async with notes.watch():
        pass


async def authors(notes: ClientTable[Note]) -> set[str]:
    return {change.member for change in (await notes.changed("tea")).values()}


READS: dict[str, tuple[Use, Any]] = {  # each with its result
    "get": (lambda notes: notes.get("tea"), TEA),
    "where": (lambda notes: notes.where(title="Tea"), {"tea": TEA}),
    "select": (lambda notes: notes.select(order="-pages", limit=1), {"tea": TEA}),
    "count": (lambda notes: notes.count(), 1),
    "sum": (lambda notes: notes.sum("pages"), 2),
    "changed": (authors, {"hall"}),
    "invalid": (lambda notes: notes.invalid(), {}),
    "deleted": (lambda notes: notes.deleted(), {}),
    "watch": (begin_watch, None),
}


async def add_page(notes: ClientTable[Note]) -> None:
    async with notes.edit("tea") as note:
        note.pages += 1


WRITES: dict[str, Use] = {  # in an order in which each one changes the table
    "edit": add_page,
    "add": lambda notes: notes.add(COFFEE),
    "put": lambda notes: notes.put("put", COFFEE),
    "update": lambda notes: notes.update({"updated": COFFEE}),
    "save": lambda notes: notes.save("tea", COFFEE, base=TEA),
    "revert": lambda notes: notes.revert(RecordChange(id="tea", old=TEA, new=COFFEE, member="hall", local=True)),
    "delete": lambda notes: notes.delete("tea"),
    "expire": lambda notes: notes.expire(before="z"),
}
TRASH_WRITES: dict[str, Use] = {
    "undelete": lambda notes: notes.undelete("tea"),
    "empty_trash": lambda notes: notes.empty_trash(),
}


class Office:
    """The member hall, which has a note in each of three spaces. The namespace hr is private, and hall is inside."""

    def __init__(self, world: World) -> None:
        self.world = world
        self.hall, self.kitchen = world.spawn(names=["hall", "kitchen"])
        world.run_for(2.0)
        self.grant("hall", "namespace", "hr")
        world.make_private("hr", at=self.hall)
        world.run_for(1.0)
        for space in ("main", "orders", "hr/staff"):
            self.put(space, "tea", TEA)

    def grant(self, name: str, kind: Any, pattern: str, *, read_only: bool = False) -> None:
        self.world.grant(name, kind, pattern, at=self.hall, read_only=read_only)
        self.world.run_for(1.0)

    def put(self, space: str, id: str, note: Note) -> None:
        async def write() -> None:
            self.hall.node.space(space).table("notes", Note)[id] = note

        self.world.run_in(self.hall, write())
        self.world.run_for(1.0)

    def stored(self, space: str, member: SimNode | None = None) -> dict[str, Note]:
        async def read() -> dict[str, Note]:
            return dict(member.node.space(space).table("notes", Note))

        member = member or self.hall
        return self.world.run_in(member, read())

    def client(self, role: Role, member: SimNode | None = None) -> SimNode:
        def program(name: str, env: Any, data: Any, invite: str) -> Client:
            return Client((member or self.hall).node.addresses, invite=invite, env=env)

        return self.world.spawn(names=["guest"], program=program, role=role)[0]

    def use(self, client: SimNode, space: str, use: Use) -> Any:
        async def run() -> Any:
            return await use(client.node.table("notes", Note, space=space))

        return self.world.run_in(client, run(), within=60.0)

    def watch(self, client: SimNode, space: str) -> tuple[list[str], asyncio.Future[MeshError | None]]:
        """The ids of the changes so far, and the task that reads them. Its result is the error that ended them."""
        seen: list[str] = []

        async def read() -> MeshError | None:
            try:
                async for change in client.node.table("notes", Note, space=space).watch():
                    seen.append(change.id)
            except MeshError as error:
                return error
            return None

        reading = self.world.start_in(client, read())
        self.world.run_for(1.0)
        return seen, reading

    def check_reads(self, client: SimNode, space: str) -> None:
        for name, (read, result) in READS.items():
            assert self.use(client, space, read) == result, name

    def check_writes(self, client: SimNode, space: str) -> None:
        for name, write in WRITES.items():
            before = self.stored(space)
            self.use(client, space, write)
            assert self.stored(space) != before, name

    def check_no_writes(self, client: SimNode, space: str, match: str) -> None:
        before = self.stored(space)
        for name, write in (WRITES | TRASH_WRITES).items():
            with pytest.raises(AccessDenied, match=match):
                self.use(client, space, write)
            assert self.stored(space) == before, name

    def check_no_reads(self, client: SimNode, space: str) -> None:
        for read, _ in READS.values():
            with pytest.raises(AccessDenied, match="--namespace hr --read-only"):
                self.use(client, space, read)


@pytest.fixture
def office() -> Iterator[Office]:
    with World(seed=1, invited=True) as world:
        yield Office(world)


def test_these_tests_use_each_method_of_a_table() -> None:
    assert {name for name in dir(ClientTable) if not name.startswith("_")} == {*READS, *WRITES, *TRASH_WRITES, "fill"}


def test_a_reader_reads_queries_and_watches(office: Office) -> None:
    guest = office.client("reader")
    office.check_reads(guest, "main")
    seen, _ = office.watch(guest, "main")
    office.put("main", "coffee", COFFEE)
    assert seen == ["coffee"]


def test_a_reader_writes_nothing_and_learns_which_grant_it_needs(office: Office) -> None:
    office.check_no_writes(office.client("reader"), "main", "gossamer grant give guest --space main")


@pytest.mark.parametrize("may_write", [False, True])
def test_only_a_writer_replaces_the_model_through_which_others_read(office: Office, may_write: bool) -> None:
    guest = office.client("reader")
    if may_write:
        office.grant("guest", "space", "main")
    reads = {
        "selected": lambda notes: notes.select(),
        "counted": lambda notes: notes.count(),
        "summed": lambda notes: notes.sum("pages"),
        "queried": lambda _: guest.node.sql("SELECT * FROM queried"),
        "followed": lambda _: anext(guest.node.live("SELECT * FROM followed")),
    }

    async def read_with_two_models(key: str) -> None:
        for model in (Note, RatedNote):
            await reads[key](guest.node.table(key, model))

    for key in reads:
        office.world.run_in(guest, read_with_two_models(key))
        result = office.world.run_in(office.hall, inside.sql(office.hall.node.space(), f"SELECT * FROM {key}"))
        assert ("stars" in result.columns) == may_write, key


def test_neither_a_query_nor_a_refused_write_creates_a_space(office: Office) -> None:
    guest, before = office.client("reader"), office.hall.node.spaces()
    assert office.use(guest, "misspelt", lambda notes: notes.select()) == {}
    with pytest.raises(AccessDenied):
        office.use(guest, "misspelt", WRITES["add"])
    assert office.hall.node.spaces() == before


def test_a_grant_opens_one_space_until_it_is_withdrawn(office: Office) -> None:
    guest = office.client("reader")
    office.grant("guest", "space", "orders")
    office.check_writes(guest, "orders")
    office.check_no_writes(guest, "main", "--space main")
    withdraw(office.world, office.hall, "guest")
    office.check_no_writes(guest, "orders", "--space orders")


def test_the_member_is_the_author_so_writes_outlast_the_revocation_of_their_client(office: Office) -> None:
    guest = office.client("writer")
    office.use(guest, "main", lambda notes: notes.put("tea", COFFEE))
    assert office.use(guest, "main", authors) == {"hall"}
    office.world.revoke("guest", at=office.kitchen)
    office.world.run_for(10.0)
    with pytest.raises(MeshError, match="revoked"):
        office.use(guest, "main", WRITES["delete"])
    assert office.stored("main") == office.stored("main", office.kitchen) == {"tea": COFFEE}


def test_a_fill_needs_the_right_to_read_and_to_write(office: Office) -> None:
    guest = office.client("reader")

    def fill(space: str) -> int:
        notes = guest.node.table("notes", RatedNote, space=space)
        return office.world.run_in(guest, notes.fill("stars", lambda note: note.pages))

    for space, grant in (("main", "--space main"), ("hr/staff", "--namespace hr --read-only")):
        with pytest.raises(AccessDenied, match=grant):
            fill(space)
    office.grant("guest", "space", "main")
    assert fill("main") == 1


def test_sql_needs_the_right_to_read_its_space_and_a_live_query_ends_with_that(office: Office) -> None:
    guest = office.client("reader")
    statement = "SELECT count(*) AS n FROM notes"
    seen: list[int] = []

    async def follow(statement: str) -> MeshError | None:
        try:
            async for rows in guest.node.live(statement, space="hr/staff"):
                seen.append(rows[0]["n"])
        except MeshError as error:
            return error
        return None

    assert office.world.run_in(guest, guest.node.sql(statement)) == [{"n": 1}]
    for space in ("hr/staff", "hr/unknown"):
        with pytest.raises(AccessDenied, match="--namespace hr --read-only"):
            office.world.run_in(guest, guest.node.sql(statement, space=space))
    assert isinstance(office.world.run_in(guest, follow(statement)), AccessDenied)
    office.grant("guest", "namespace", "hr", read_only=True)
    failing_later = "SELECT json_extract('{}', title) AS n FROM notes WHERE _id = 'after' UNION SELECT 0"
    following = [office.world.start_in(guest, follow(each)) for each in (statement, failing_later)]
    office.put("hr/staff", "before", COFFEE)
    withdraw(office.world, office.hall, "guest")
    office.put("hr/staff", "after", COFFEE)
    assert max(seen) == 2
    assert all("private namespace 'hr'" in str(each.result()) for each in following)


def test_a_batch_needs_the_right_to_write_its_space(office: Office) -> None:
    guest = office.client("reader")

    async def replace(notes: ClientTable[Note]) -> None:
        async with guest.node.batch() as batch:
            batch.put(notes, "coffee", COFFEE)
            batch.delete(notes, "tea")

    office.grant("guest", "space", "orders")
    office.use(guest, "orders", replace)
    assert office.stored("orders") == {"coffee": COFFEE}
    for space in ("main", "hr/staff"):
        with pytest.raises(AccessDenied):
            office.use(guest, space, replace)
        assert office.stored(space) == {"tea": TEA}


@pytest.mark.parametrize("role", ["reader", "writer"])
def test_a_private_table_is_closed_to_an_outsider(office: Office, role: Role) -> None:
    guest = office.client(role)
    office.grant("guest", "space", "*")
    office.grant("guest", "space", "hr/staff")
    office.check_no_reads(guest, "hr/staff")
    office.check_no_reads(guest, "hr/unknown")  # so the answer does not show which spaces exist
    office.check_no_writes(guest, "hr/staff", "--namespace hr")


def test_a_grant_for_the_namespace_opens_a_private_table(office: Office) -> None:
    guest = office.client("reader")
    office.grant("guest", "namespace", "hr", read_only=True)
    office.check_reads(guest, "hr/staff")
    office.check_no_writes(guest, "hr/staff", "--space hr/staff")
    office.grant("guest", "namespace", "hr")
    office.check_writes(guest, "hr/staff")


def test_a_member_outside_does_not_show_a_private_table_as_empty(office: Office) -> None:
    guest = office.client("admin", office.kitchen)
    for use in (*(read for read, _ in READS.values()), *WRITES.values()):
        with pytest.raises(AccessDenied) as raised:
            office.use(guest, "hr/staff", use)
        assert raised.value.caller == "kitchen"


def test_an_open_watch_of_a_private_table_ends_with_the_grant(office: Office) -> None:
    guest = office.client("reader")
    office.grant("guest", "namespace", "hr", read_only=True)
    seen, reading = office.watch(guest, "hr/staff")
    office.put("hr/staff", "before", COFFEE)
    withdraw(office.world, office.hall, "guest")
    office.put("hr/staff", "after", COFFEE)
    assert seen == ["before"]
    assert "has lost its right to the private namespace 'hr'" in str(reading.result())
    office.check_no_reads(guest, "hr/staff")


def test_not_even_an_admin_writes_a_space_of_the_mesh(office: Office) -> None:
    guest = office.client("admin")
    for space in sorted({*own_names.CORE_SPACES, *own_names.SPACES, *(f"hr/{name}" for name in own_names.SPACES)}):
        for write in WRITES.values():
            with pytest.raises(ValueError, match="mesh itself"):
                office.use(guest, space, write)


def test_a_grant_for_all_spaces_leaves_out_the_tables_of_the_mesh(office: Office) -> None:
    guest = office.client("reader")
    office.grant("guest", "space", "*")
    for space in sorted(own_names.CORE_SPACES | own_names.SPACES):
        with pytest.raises(AccessDenied):
            office.use(guest, space, WRITES["add"])
