"""All members of a mesh use one store: they inherit its etcd, compare it, and move together."""

from __future__ import annotations

import asyncio
import shutil
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any

import pytest
from aiohttp import web
from aiohttp.test_utils import TestServer as Server

from bench.etcd_cluster import EtcdCluster
from gossamer import AccessDenied, ConsensusRefused, LockTimeout, Node
from gossamer.mesh.extensions.consensus.base.backend import Delete, Range, Transaction
from gossamer.mesh.extensions.consensus.choices import Choices
from gossamer.mesh.extensions.consensus.control import EtcdStatus, MoveConsensus
from gossamer.mesh.extensions.consensus.coordination import CoordinationExtension
from gossamer.mesh.extensions.consensus.etcd.url import EtcdUrl
from gossamer.mesh.extensions.consensus.etcd_access import ID_KEY
from gossamer.mesh.extensions.consensus.extension import ConsensusExtension
from tests.mesh.extensions.audit.test_callers import Hall
from tests.mesh.extensions.consensus.test_etcd import LONG_S, real


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[EtcdCluster]:
    with EtcdCluster(tmp_path_factory.mktemp("etcd"), 1) as started:
        yield started


@pytest.fixture
def url(cluster: EtcdCluster, tmp_path: Path) -> str:
    return f"etcd://{cluster.addresses[0]}/{tmp_path.name}"


@pytest.fixture
async def start(tmp_path: Path) -> AsyncIterator[Callable[..., Any]]:
    async with AsyncExitStack() as nodes:

        async def start(name: str, *others: Node, **options: Any) -> Node:
            bootstrap = [other.addresses[0] for other in others]
            node = Node(
                name, data=tmp_path / name, listen="127.0.0.1:0", discovery=False, bootstrap=bootstrap, **options
            )
            return await nodes.enter_async_context(node)

        yield start


def keys(node: Node) -> Any:
    return node.kv("main", timeout=LONG_S)


async def agree(*nodes: Node) -> None:
    async with asyncio.timeout(LONG_S):
        while len({frozenset(ConsensusExtension.of(node).stores()) for node in nodes}) > 1:  # noqa: ASYNC110
            await asyncio.sleep(0.01)


async def idle_watch(node: Node) -> asyncio.Future[Any]:
    backend = CoordinationExtension.of(node).backend

    async def watch(after: int) -> None:
        async for _ in backend.watch(Range(b"k", b"l"), after, timeout=LONG_S):
            begun.set()

    begun = asyncio.Event()
    task = asyncio.create_task(watch(await keys(node).put("watched", 1) - 1))
    await begun.wait()
    return task


@real
async def test_members_inherit_compare_and_move(start, url: str) -> None:
    ann = await start("ann", consensus=url)
    await keys(ann).put("region", "eu")
    await ann.lock("deploy").acquire()
    heir = await start("heir", ann)
    alias = await start("alias", ann, consensus=url.replace("127.0.0.1", "localhost"))
    for node in (heir, alias):
        assert await keys(node).get("region") == "eu"
        with pytest.raises(LockTimeout):
            await node.lock("deploy", timeout=0).acquire()
    other = await start("other", ann, consensus=f"{url}-other")
    with pytest.raises(ConsensusRefused, match="mesh uses etcd:"):
        await keys(other).get("region")
    assert "consensus use etcd" in (await EtcdStatus().answer(other))["problem"]

    watch = await idle_watch(heir)
    await MoveConsensus("etcd").answer(other)
    await agree(ann, heir, other)
    await keys(other).put("region", "us")
    assert await keys(heir).get("region") == "us"
    for refused in (watch, keys(ann).get("region")):
        with pytest.raises(ConsensusRefused):
            await refused

    await MoveConsensus("voters").answer(heir)
    await heir.voters.found("heir")
    assert await keys(heir).get("region") is None
    await agree(heir, other)
    with pytest.raises(ConsensusRefused, match="its voters"):
        await keys(other).get("region")


@real
@pytest.mark.parametrize("has_voters", [True, False])
async def test_meshes_that_merge_refuse_until_one_store_is_chosen(start, url: str, has_voters: bool) -> None:
    ann = await start("ann", consensus=url)
    bob = await start("bob", consensus=None if has_voters else f"{url}-other")
    if has_voters:
        await bob.voters.found("bob")
    for node in (ann, bob):
        await keys(node).put("owner", node.name)
    link = await start("link", ann, bob)
    await agree(ann, bob, link)
    for node in (ann, bob, link):
        with pytest.raises(ConsensusRefused, match="uses both"):
            await keys(node).get("owner")
    await MoveConsensus("etcd").answer(ann)
    await agree(ann, link)
    assert await keys(link).get("owner") == "ann"


@real
async def test_voters_are_left_only_when_they_were_given_etcd_too(start, url: str) -> None:
    ann = await start("ann")
    await ann.voters.found("ann")
    stray = await start("stray", ann, consensus=url)
    with pytest.raises(ConsensusRefused, match="its voters"):
        await keys(stray).get("region")
    await keys(ann).put("region", "eu")
    await stray.stop()
    await ann.stop()
    ann = await start("ann", consensus=url)
    await keys(ann).put("region", "us")
    assert await keys(await start("heir", ann)).get("region") == "us"


@real
async def test_an_emptied_cluster_continues_after_a_restart(start, url: str) -> None:
    ann = await start("ann", consensus=url)
    await CoordinationExtension.of(ann).backend.transact(Transaction(then=(Delete(ID_KEY),)), timeout=LONG_S)
    await ann.stop()
    ann = await start("ann", consensus=url)
    await keys(ann).put("region", "eu")
    assert await keys(await start("heir", ann)).get("region") == "eu"


@real
async def test_a_wiped_cluster_is_reported_and_still_inherited(start, tmp_path: Path, caplog) -> None:
    with EtcdCluster(tmp_path, 1) as wiped:
        ann = await start("ann", consensus=f"etcd://{wiped.addresses[0]}")
        await keys(ann).put("region", "eu")
        heir = await start("heir", ann)
        for number in range(5):
            await keys(heir).put("number", number)
        assert "tokens can repeat" not in caplog.text
        wiped.kill(0)
        shutil.rmtree(tmp_path / "m0")
        wiped.start(0)
        assert await keys(await start("late", ann)).get("region") is None
        await keys(heir).put("number", 0)
        for node in (ann, heir):
            assert "reset" in await EtcdStatus().answer(node)
        assert caplog.text.count("tokens can repeat") == 2


@real
async def test_a_mesh_moves_when_all_members_restart_with_another_store(start, url: str) -> None:
    values: dict[str | None, int] = {}
    for number, store in enumerate((url, f"{url}-other", None, url, None)):
        ann = await start("ann", consensus=store)
        bob = await start("bob", ann, consensus=store)
        await bob.wait_for_members(2, LONG_S)
        if store is None and store not in values:
            await bob.voters.found("ann")
        assert await keys(bob).get("number") == values.get(store)
        await keys(bob).put("number", number)
        await agree(ann, bob)
        assert await keys(ann).get("number") == number
        values[store] = number
        await asyncio.gather(ann.stop(), bob.stop())


@real
async def test_no_other_store_takes_over_while_a_member_restarts(start, url: str, monkeypatch) -> None:
    ann = await start("ann", consensus=url)
    await keys(ann).put("region", "eu")
    heir = await start("heir", ann)
    await agree(ann, heir)
    with pytest.raises(ConsensusRefused, match=r"answer: [a-z, ]*ann"):
        await heir.voters.found("heir")
    stray = await start("stray", ann, consensus=f"{url}-other")
    with pytest.raises(ConsensusRefused, match=r"answer: [a-z, ]*ann"):
        await keys(stray).get("region")
    await ann.stop()
    monkeypatch.setattr("gossamer.mesh.extensions.consensus.agreement.ASK_AGAIN_S", 0)
    with pytest.raises(ConsensusRefused, match=r"answer: [a-z, ]*ann"):
        await stray.kv("main", timeout=1).get("region")


@real
async def test_a_reader_inherits_no_writes_and_a_revoked_node_stops(start, url: str) -> None:
    hall = Hall()
    ann = await start("ann", consensus=url, invite=hall.invite("ann", "writer"))
    watch = await idle_watch(ann)
    guest = await start("guest", ann, invite=hall.invite("guest", "reader"))
    assert await keys(guest).get("watched") == 1
    with pytest.raises(AccessDenied):
        await keys(guest).put("region", "eu")
    context = ConsensusExtension.of(ann).context
    context.rights.trust.add([hall.admin.revoke("ann", context.rights.trust, context.now_ms(), lambda keys: b"")])
    for denied in (watch, keys(ann).put("region", "eu")):
        with pytest.raises(AccessDenied):
            await denied


async def test_a_recorded_address_gets_no_password_and_no_write(start, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("GOSSAMER_ETCD_PASSWORD", "hush")
    paths = set()

    async def answer(request: web.Request) -> web.Response:
        paths.add(request.path)
        return web.json_response({"header": {"revision": "7"}})

    app = web.Application()
    app.router.add_route("*", "/{path:.*}", answer)
    async with Server(app, host="127.0.0.1") as server:
        ann = await start("ann")
        choices = Choices(ConsensusExtension.of(ann).context)
        choices.add_location("00", f"etcd://root@127.0.0.1:{server.port}")
        choices.choose("00", ())
        with pytest.raises(ConsensusRefused, match="its own"):
            await keys(ann).put("region", "eu")
    assert paths == {"/v3/kv/range"}


def test_only_the_local_form_of_a_url_has_credentials() -> None:
    url = EtcdUrl.parse("etcd://a%40n@a:1,[::1]:2/x%20y?cacert=c%26a&password_file=p&password_env=P")
    assert url.public == "etcds://a:1,[::1]:2/x%20y"
    assert EtcdUrl.parse(url.local) == url
