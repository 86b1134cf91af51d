"""``unique=`` refuses exactly the writes that plain Python would, on nodes and clients, and across merges."""

import inspect
import pickle
from contextlib import suppress
from dataclasses import dataclass, replace
from datetime import UTC, datetime, time, timedelta, timezone
from decimal import Decimal
from enum import Enum
from random import Random
from typing import Annotated, Any

import pytest

from gossamer import Duplicate, InvalidValue
from gossamer.crdt import Document, Text
from gossamer.crdt.tables.api import unique
from gossamer.sim import World
from tests import inside
from tests.mesh.control.test_client import connect
from tests.mesh.extensions.tasks.support import start


class Team(Enum):
    RED = "red"
    BLUE = "blue"


@dataclass
class User:
    email: str | None = None
    team: Team | None = None
    seat: int | None = None
    price: Decimal | None = None
    at: datetime | None = None
    note: int = 0


def zone(hours):
    return timezone(timedelta(hours=hours))


UNIQUE = ["email", ("team", "seat"), "price", "at"]
COMBINATIONS = [("at",), ("email",), ("price",), ("team", "seat")]
NOON = datetime(2027, 1, 1, 12, tzinfo=UTC)
VALUES = {
    "email": [None, None, "ann", "Ann", "ben", "çat"],
    "team": [None, *Team],
    "seat": [None, 1, 2],
    # The last two prices are the same float, so they share a cell with 0.1.
    "price": [None] * 5 + [*map(Decimal, ("1.0", "1.00", "0.1", "0.10000000000000000001", "0.100000000000000000010"))],
    "at": [None] * 5 + [NOON, NOON.astimezone(zone(2)), NOON.replace(tzinfo=zone(2))],
    "note": [*range(100)],
}
IDS = "abcdef"


def values_of(user, fields):
    return None if user is None else [getattr(user, name) for name in fields]


def groups_in(users):
    """The oracle. It compares each pair of records with ``==``."""
    groups = set()
    for fields in COMBINATIONS:
        for user in users.values():
            values = values_of(user, fields)
            ids = tuple(id for id in sorted(users) if values_of(users[id], fields) == values)
            if None not in values and len(ids) > 1:
                groups.add((fields, ids))
    return sorted(groups)


def new_groups(before, after):
    """The groups that a write has brought a record into."""
    return [
        (fields, ids)
        for fields, ids in groups_in(after)
        if any(values_of(before.get(id), fields) != values_of(after[id], fields) for id in ids)
    ]


async def done(result):
    return await result if inspect.isawaitable(result) else result


class Site:
    """A member and its client. Each method draws a write, and returns the records that it changes, and a function."""

    def __init__(self, world, member, rng):
        self.rng = rng
        self.member = member
        self.host = connect(world, member)
        self.own = member.node.table("users", User, unique=UNIQUE, trash=True)
        self.remote = self.host.node.table("users", User, unique=UNIQUE)
        self.trashed = {}  # the last version of the records that this site has deleted since the last merge

    def user(self):
        return User(**{name: self.rng.choice(values) for name, values in VALUES.items()})

    def changed(self, user):
        name = self.rng.choice([*VALUES])
        return replace(user, **{name: self.rng.choice(VALUES[name])})

    def put(self, table, users):
        id = self.rng.choice(IDS)
        user = self.changed(users[id]) if id in users else self.user()
        return {id: user}, lambda: table.__setitem__(id, user) if table is self.own else table.put(id, user)

    def update(self, table, users):
        written = {id: self.user() for id in self.rng.sample(IDS, 2)}
        return written, lambda: table.update(written)

    def swap(self, table, users):
        one, other = self.rng.sample(sorted(users), 2)
        written = {one: users[other], other: users[one]}

        async def in_batch():
            async with self.host.node.batch() as batch:
                for id, user in written.items():
                    batch.put(table, id, user)

        return written, in_batch if table is self.remote and self.rng.random() < 0.5 else lambda: table.update(written)

    def save(self, table, users):
        id = self.rng.choice(sorted(users))
        user = self.changed(users[id])

        def edit():
            with table.edit(id) as record:
                vars(record).update(vars(user))

        is_edit = table is self.own and self.rng.random() < 0.5
        return {id: user}, edit if is_edit else lambda: table.save(id, user, base=users[id])

    def delete(self, table, users):
        id = self.rng.choice(sorted(users))
        self.trashed[id] = users[id]
        return {id: None}, lambda: table.pop(id) if table is self.own else table.delete(id)

    def undelete(self, table, users):
        ids = sorted(self.trashed.keys() - users.keys())
        if not ids:
            return self.put(table, users)
        id = self.rng.choice(ids)
        return {id: self.trashed[id]}, lambda: table.undelete(id)


@pytest.mark.soak
@pytest.mark.parametrize("seed", range(4))
def test_writes_and_duplicates_match_plain_python_across_partitions(seed):
    rng = Random(seed)
    with World(seed=seed) as world:
        sites = [Site(world, member, rng) for member in start(world, 2, lambda agent: None)]

        async def call(function):
            return await done(function())

        def contents(site):
            return world.run_in(site.member, call(lambda: dict(site.own)))

        def write(site):
            before = contents(site)
            table, place = rng.choice([(site.own, site.member), (site.remote, site.host)])
            kinds = [site.put, site.put, site.update, site.swap, site.save, site.save, site.delete, site.undelete]
            written, run = (rng.choice(kinds) if len(before) > 1 else site.put)(table, before)
            after = {id: user for id, user in (before | written).items() if user is not None}
            if refused := new_groups(before, after):
                with pytest.raises(Duplicate) as raised:
                    world.run_in(place, call(run))
                assert (raised.value.fields, tuple(sorted(raised.value.ids))) in refused
            else:
                world.run_in(place, call(run))
            assert contents(site) == (before if refused else after)

        for _ in range(5):
            with world.partition(*([site.member, site.host] for site in sites)):
                for _ in range(25):
                    write(rng.choice(sites))
            world.run_until(lambda _: len({site.member.node.space().digest() for site in sites}) == 1)
            for site in sites:
                site.trashed.clear()
                for place in (site.member, site.host):
                    found = world.run_in(place, place.node.duplicates())
                    assert [(it.fields, it.ids) for it in found] == groups_in(contents(site))


@pytest.mark.soak
@pytest.mark.parametrize("seed", range(4))
def test_each_write_of_a_block_is_checked_at_once_against_plain_python(seed):
    rng = Random(seed)
    with World(seed=seed) as world:
        (member,) = start(world, 1, lambda agent: None)
        site = Site(world, member, rng)

        async def block(users, depth):
            """Return the records that it leaves. A third of the blocks fail."""
            before = users
            try:
                async with site.host.node.transaction():
                    for _ in range(6):
                        users = await (block(users, depth + 1) if depth < 2 and rng.random() < 0.2 else write(users))
                    if rng.random() < 0.33:
                        raise ZeroDivisionError
            except ZeroDivisionError:
                return before
            return users

        async def write(users):
            kinds = [site.put, site.put, site.update, site.swap, site.save, site.delete]
            written, run = (rng.choice(kinds) if len(users) > 1 else site.put)(site.remote, users)
            after = {id: user for id, user in (users | written).items() if user is not None}
            refused = new_groups(users, after)
            if not refused:
                await run()
                return after
            with pytest.raises(Duplicate) as raised:
                await run()
            assert (raised.value.fields, tuple(sorted(raised.value.ids))) in refused
            return users

        users = {}
        for _ in range(15):
            users = world.run_in(site.host, block(users, 0))
            assert world.run_in(site.host, site.remote.select()) == users


def test_a_commit_is_refused_if_the_node_has_taken_a_value_meanwhile(world):
    (member,) = start(world, 1, lambda agent: None)
    site = Site(world, member, Random(0))

    async def block():
        async with site.host.node.transaction():
            await site.remote.put("ann", User("a"))
            site.own["ben"] = User("a")

    with pytest.raises(Duplicate):
        world.run_in(site.host, block())
    assert [*site.own] == ["ben"]


@pytest.fixture
def users():
    return Document("a").table("users", User, unique=UNIQUE, trash=True)


def test_the_error_names_the_holder_first(users):
    users["ann"] = User("a", Team.RED, 1)
    with pytest.raises(Duplicate, match="team 'red' with seat 1 must be unique in the table 'users'") as raised:
        users.add(User("b", Team.RED, 1))
    error = pickle.loads(pickle.dumps(raised.value))
    assert (error.table, error.fields, error.ids[0], [*users]) == ("users", ("team", "seat"), "ann", ["ann"])


@pytest.mark.parametrize("trash", [True, False])
def test_a_revert_cannot_bring_back_a_value_that_was_taken(trash):
    users = Document("a").table("users", User, unique="email", trash=trash)
    users["ann"] = User("a")
    renamed = users.save("ann", User("b"), base=User("a"))
    users["ben"] = User("a")
    with pytest.raises(Duplicate):
        users.revert(renamed)
    created = replace(renamed, id="ben", old=None, new=User("a"))
    deleted = users.revert(created)
    users.revert(renamed)
    with pytest.raises(Duplicate):
        users.revert(deleted)
    assert dict(users) == {"ann": User("a")}


def test_defaults_are_checked_only_where_they_would_be_written(users):
    with pytest.raises(Duplicate):
        users.defaults({"ann": User("a"), "ben": User("a")})
    assert not users
    users.defaults({"ann": User("a"), "ben": User("b")})
    users["ann"] = User("new")
    del users["ben"]
    users.update({"cat": User("a"), "dan": User("b")})
    users.defaults({"ann": User("a"), "ben": User("b")})  # as at the next start
    with pytest.raises(Duplicate):
        users.defaults({"eve": User("a")})
    assert [*users] == ["ann", "cat", "dan"]


def test_a_transaction_counts_its_own_writes_and_forgets_them_with_its_undo():
    doc = Document("a")
    users = doc.table("users", User, unique="email")
    with suppress(ZeroDivisionError), doc.transaction():
        users["ann"] = User("a")
        with pytest.raises(Duplicate):
            users["ben"] = User("a")
        raise ZeroDivisionError
    users["cat"] = User("a")
    assert [*users] == ["cat"]


def test_a_save_is_judged_by_its_merged_result(users):
    users.update({"ann": User("a", Team.RED, 1), "ben": User("b", Team.BLUE, 2)})
    shown = users["ben"]
    users["ben"] = replace(shown, seat=1)
    with pytest.raises(Duplicate):
        users.save("ben", replace(shown, team=Team.RED), base=shown)
    assert users["ben"] == User("b", Team.BLUE, 1)


@pytest.mark.parametrize(
    ("annotation", "one", "other", "are_equal"),
    [
        (float, 0.0, -0.0, True),
        (Any, 1, 1.0, True),
        (Any, [1], [1], True),
        (Any, [1], "[1]", False),
        (int | str, 1, "1", False),
        (bytes, b"a", b"a", True),
        (Annotated[str, Text], "a", "a", True),
        (time, time(0, 30, tzinfo=zone(1)), time(1, 30, tzinfo=zone(2)), True),
        (timedelta, timedelta(days=10**6), timedelta(days=10**6, microseconds=1), False),
    ],
)
def test_values_compare_as_in_python(annotation, one, other, are_equal):
    @dataclass
    class Box:
        value: annotation

    boxes = Document("a").table("boxes", Box, unique="value")
    boxes["one"] = Box(one)
    with suppress(Duplicate):
        boxes["other"] = Box(other)
    assert ("other" not in boxes) == are_equal


def test_a_value_that_only_its_class_can_read_is_compared_as_stored():
    pydantic = pytest.importorskip("pydantic")
    read = pydantic.BeforeValidator(lambda value: int(value, 16) if type(value) is str else value)
    model = pydantic.create_model("Box", value=(Annotated[int, read, pydantic.PlainSerializer(hex)], ...))
    boxes = Document("a").table("boxes", model, unique="value")
    boxes.update({"a": model(value=17), "b": model(value=18)})
    with pytest.raises(Duplicate):
        boxes["c"] = model(value=17)


@pytest.mark.parametrize("annotation", [list[int], tuple[int, int], Decimal | int])
def test_a_field_that_its_column_cannot_compare_is_refused(annotation):
    @dataclass
    class Box:
        value: annotation

    with pytest.raises(InvalidValue, match="cannot be unique"):
        Document("a").table("boxes", Box, unique="value")


@pytest.mark.parametrize("wrong", ["emial", ("team", "seat"), [()], [("seat", "seat")], [1], True])
def test_a_wrong_argument_is_refused(wrong):
    with pytest.raises(InvalidValue, match="unique"):
        Document("a").table("users", User, unique=wrong)


def test_a_check_reads_only_the_records_with_its_values(users, monkeypatch):
    users.update({f"u{n}": User(f"e{n}", Team.RED, n) for n in range(2000)})
    connection = inside.rows_of(users).index().mirror.database.connection
    users["first"] = User("first", Team.RED, -1)
    steps = []
    connection.set_progress_handler(lambda: steps.append(None), 1)
    users["second"] = User("second", Team.RED, -2)
    assert len(steps) < 2000  # a scan of the team takes several for each record
    monkeypatch.setattr(unique, "unpack_record", None)
    rows = inside.rows_of(users)
    assert [constraint.duplicates(rows.doc) for constraint in rows.unique] == [[]] * 4


def test_a_fill_through_a_client_writes_all_or_nothing(world):
    @dataclass
    class Earlier:
        note: int

    (member,) = start(world, 1, lambda agent: None)
    host = connect(world, member)
    world.run_in(host, host.node.table("users", Earlier).update({f"u{n:04}": Earlier(n) for n in range(1200)}))
    users = host.node.table("users", User, unique="email")
    with pytest.raises(Duplicate) as raised:
        world.run_in(host, users.fill("email", lambda user: str(user.note % 1199)))
    assert (raised.value.table, raised.value.fields, raised.value.ids) == ("users", ("email",), ("u0000", "u1199"))
    assert world.run_in(host, users.fill("email", lambda user: str(user.note))) == 1200


def test_a_large_group_reaches_a_client_whole(world):
    (member,) = start(world, 1, lambda agent: None)
    host = connect(world, member)
    same = {f"u{n:04}": User("a") for n in range(2100)}
    world.run_in(host, host.node.table("users", User).update(same))
    assert world.run_in(host, host.node.duplicates()) == []
    host.node.table("users", User, unique="email")
    assert [group.ids for group in world.run_in(host, host.node.duplicates())] == [tuple(same)]
