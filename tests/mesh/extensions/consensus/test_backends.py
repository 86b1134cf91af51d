"""The same tests on voters and on etcd: the promises of ``Backend``, then keys and locks on nodes and clients."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Iterator
from contextlib import aclosing
from datetime import date
from pathlib import Path

import pytest

from gossamer import Client, Node
from gossamer.mesh.base.errors import ValueRefused
from gossamer.mesh.extensions.consensus.base.backend import (
    OPERATIONS_MAX,
    TRANSACTION_BYTES_MAX,
    Backend,
    Compare,
    Delete,
    Event,
    Get,
    Outcome,
    Put,
    Range,
    StoredKey,
    Transaction,
)
from gossamer.mesh.extensions.consensus.base.errors import LeaseLost, LockTimeout, VersionMismatch
from gossamer.mesh.extensions.consensus.coordination import CoordinationExtension
from gossamer.mesh.extensions.consensus.recipes.values import encode_value
from tests.mesh.extensions.tasks.support import SECRET
from tests.services import Etcd

ALL, LONG_S = Range(b"a", b"z"), 60.0


@pytest.fixture(scope="module")
def etcd_url() -> Iterator[str]:
    with Etcd() as etcd:
        yield f"etcd://{etcd.address}"


@pytest.fixture(
    params=[pytest.param("voters", marks=pytest.mark.slow), pytest.param("etcd", marks=pytest.mark.services)]
)
async def node(request: pytest.FixtureRequest, tmp_path: Path) -> AsyncIterator[Node]:
    """A member that reaches the store over a socket."""
    common = {"mesh": tmp_path.name, "secret": SECRET, "listen": "127.0.0.1:0", "discovery": False}
    if request.param == "etcd":
        async with Node("user", consensus=request.getfixturevalue("etcd_url"), **common) as user:
            yield user
        return
    async with (
        Node("voter", data=tmp_path, **common) as voter,
        Node("user", bootstrap=voter.addresses, **common) as user,
    ):
        await user.wait_for_members(2, timeout=LONG_S)
        await user.voters.found("voter", timeout=LONG_S)
        yield user


@pytest.fixture
def backend(node: Node) -> Backend:
    return CoordinationExtension.of(node).service.backend


@pytest.fixture(params=["node", "client"])
async def user(request: pytest.FixtureRequest, node: Node) -> AsyncIterator[Node | Client]:
    if request.param == "node":
        yield node
    else:
        async with Client(node.addresses, mesh=node.mesh_name, secret=SECRET) as client:
            yield client


async def do(backend: Backend, *operations: Put | Delete | Get) -> Outcome:
    return await backend.transact(Transaction(then=operations), timeout=LONG_S)


async def events(backend: Backend, after: int, until: int) -> list[Event]:
    """Also checks that no revision is split."""
    found: list[Event] = []
    async with aclosing(backend.watch(ALL, after, timeout=LONG_S)) as watch:
        while after < until:
            changes = await anext(watch)
            assert all(after < each.revision <= changes.revision for each in changes.events)
            found += changes.events
            after = changes.revision
    return found


async def test_a_transaction_compares_and_runs_one_branch(backend: Backend) -> None:
    first = (await do(backend, Put(b"k\xff\0", b""), Put(b"l", b"1"))).revision
    change = Transaction(
        (Compare(b"l", "modified", first), Compare(b"m", "created", 0)),
        (Put(b"l", b"2"), Delete(b"k\xff\0"), Delete(b"m"), Get(b"l"), Get(b"m")),
        (Get(b"l"),),
    )
    done = await backend.transact(change, timeout=LONG_S)
    entry = StoredKey(b"l", b"2", first, done.revision)
    assert done.revision > first
    assert done == Outcome(True, done.revision, (entry, None), 1)
    assert await backend.transact(change, timeout=LONG_S) == Outcome(False, done.revision, (entry,))
    only_compares = Transaction((Compare(b"l", "created", first),))
    assert await backend.transact(only_compares, timeout=LONG_S) == Outcome(True, done.revision)


async def test_of_many_writers_with_one_condition_one_succeeds(backend: Backend) -> None:
    create = Transaction((Compare(b"k", "created", 0),), (Put(b"k", b""),))
    outcomes = await asyncio.gather(*(backend.transact(create, timeout=LONG_S) for _ in range(200)))
    assert sum(each.succeeded for each in outcomes) == 1


@pytest.mark.parametrize("limit", [7, 1000])
async def test_pages_show_one_revision(backend: Backend, limit: int) -> None:
    keys = [b"k%03d" % number for number in range(OPERATIONS_MAX)]
    await do(backend, *(Put(key, key) for key in keys))
    page = await backend.read(ALL, limit=limit, timeout=LONG_S)
    await do(backend, Delete(keys[-1]), Put(b"later", b""))
    entries = page.entries
    while page.has_more:
        rest = Range(entries[-1].key + b"\0", ALL.end)
        page = await backend.read(rest, limit=limit, revision=page.revision, timeout=LONG_S)
        assert len(page.entries) <= limit
        entries += page.entries
    assert [each.value for each in entries] == keys


async def test_the_largest_writes_are_read_and_watched_whole(backend: Backend) -> None:
    value, start = bytes(TRANSACTION_BYTES_MAX // 8 - 2), (await backend.read(ALL, timeout=LONG_S)).revision
    for _ in range(12):
        last = await do(backend, *(Put(b"k%d" % number, value) for number in range(8)))
    with pytest.raises(ValueRefused):
        await do(backend, Put(b"k", bytes(TRANSACTION_BYTES_MAX)))
    assert [each.value for each in await events(backend, start, last.revision)] == [value] * 96
    assert (await backend.read(ALL, timeout=LONG_S)).entries[0].value == value


async def test_a_lease_takes_its_keys_with_it(backend: Backend) -> None:
    lease = 2**63 - 1
    for _ in range(2):
        await backend.grant(lease, LONG_S, timeout=LONG_S)
    put = await do(backend, Put(b"k", b"", lease), Put(b"l", b"", lease), Get(b"k"))
    assert put.found[0].lease == lease
    await backend.keep_alive(lease, timeout=LONG_S)
    for _ in range(2):
        await backend.revoke(lease, timeout=LONG_S)
    ended = (await backend.read(ALL, timeout=LONG_S)).revision
    assert await events(backend, put.revision, ended) == [Event(b"k", None, ended), Event(b"l", None, ended)]
    with pytest.raises(LeaseLost):
        await backend.keep_alive(lease, timeout=LONG_S)
    with pytest.raises(LeaseLost):
        await do(backend, Put(b"m", b""), Put(b"k", b"", lease))
    assert not (await backend.read(ALL, timeout=LONG_S)).entries


@pytest.mark.soak
async def test_a_lease_expires_but_not_early(backend: Backend) -> None:
    await backend.read(ALL, timeout=LONG_S)
    clock = asyncio.get_running_loop().time
    began = clock()
    await backend.grant(7, 2.9, timeout=LONG_S)
    put = await do(backend, Put(b"k", b"", 7))
    assert [each.value for each in await events(backend, put.revision, put.revision + 1)] == [None]
    assert clock() - began >= 2.9


async def test_keys_have_versions_and_a_watch_sees_each(user: Node | Client) -> None:
    kv = user.kv("settings", timeout=LONG_S)
    first = await kv.put("a", {"x": 1}, if_version=0)
    with pytest.raises(VersionMismatch) as raised:
        await kv.put("a", 2, if_version=0)
    assert raised.value.actual == first
    second = await kv.transaction(put={"b": None}, delete=["a"], if_versions={"a": first})
    assert (await kv.get("a", "absent"), dict(await kv.list())) == ("absent", {"b": None})
    assert not await user.kv("other", timeout=LONG_S).list()
    seen = set()
    async for change in kv.watch(after=first):
        seen.add((change.key, change.version, change.deleted))
        if len(seen) == 2:
            break
    assert seen == {("a", second, True), ("b", second, False)}


async def test_a_lock_has_one_holder_and_rising_tokens(user: Node | Client) -> None:
    kv, tokens = user.kv("counts", timeout=LONG_S), []

    async def increment() -> None:
        async with user.lock("count", timeout=LONG_S) as lease:
            tokens.append(lease.token)
            await kv.put("n", await kv.get("n", 0) + 1)

    await asyncio.gather(*(increment() for _ in range(5)))
    assert await kv.get("n") == 5
    assert tokens == sorted(set(tokens))


async def test_a_holder_learns_of_its_eviction_from_its_release(user: Node | Client) -> None:
    async with user.lock("kept") as kept:
        with pytest.raises(LeaseLost):
            async with user.lock("broken") as broken:
                assert await user.lock("broken").evict(broken.token)
    assert broken.lost.is_set() and not kept.lost.is_set()


@pytest.mark.parametrize("changed", [(1,), {1}, date(2026, 1, 1)])
def test_a_named_type_lets_no_field_come_back_changed(changed: object) -> None:
    assert encode_value({"a": [float("nan")]}, dict)
    with pytest.raises(ValueRefused, match="come back"):
        encode_value({"a": changed}, dict)


async def test_the_next_leader_follows_one_that_leaves(user: Node | Client) -> None:
    async with user.leader("scheduler", ttl=10 * LONG_S, timeout=LONG_S) as first:
        with pytest.raises(LockTimeout):
            await user.leader("scheduler", timeout=0).acquire()
        waiting = asyncio.ensure_future(user.leader("scheduler", timeout=LONG_S).acquire())
    second = await waiting
    assert (await user.leader("scheduler").holder()).token == second.token > first.token
    await second.release()
