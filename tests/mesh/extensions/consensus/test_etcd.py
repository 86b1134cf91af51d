"""What only etcd has: its URL, TLS and passwords, and the faults of its members. ``test_backends.py`` has the rest."""

from __future__ import annotations

import asyncio
import shutil
import signal
import ssl
import traceback
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, aclosing, asynccontextmanager, suppress
from itertools import count
from pathlib import Path

import pytest
from aiohttp import web
from aiohttp.test_utils import TestServer as Server

from bench.etcd_cluster import EtcdCluster, missing
from gossamer import Node
from gossamer.mesh.cli.__main__ import run
from gossamer.mesh.control.server.socket_server import ControlServer
from gossamer.mesh.extensions.consensus.base.backend import Delete, Event, Get, Put, Range, Transaction
from gossamer.mesh.extensions.consensus.base.errors import (
    Compacted,
    ConsensusRefused,
    LeaseLost,
    NoQuorum,
    OutcomeUnknown,
)
from gossamer.mesh.extensions.consensus.etcd.backend import EtcdBackend
from gossamer.mesh.extensions.consensus.etcd.url import EtcdUrl
from gossamer.sim.checkers.linearizability import NEVER, Answer, Operation, linearizable
from tests.mesh.integrations.gateway.certificates import Authority

ALL, LONG_S = Range(b"a", b"z"), 60.0


def real(test):
    return pytest.mark.services(pytest.mark.skipif(bool(missing()), reason=missing())(test))


@asynccontextmanager
async def opened(url: str) -> AsyncIterator[EtcdBackend]:
    backend = EtcdBackend(url, "test")
    try:
        yield backend
    finally:
        await backend.close()


async def put(backend: EtcdBackend, key: bytes, timeout: float = LONG_S) -> int:
    return (await backend.transact(Transaction(then=(Put(key, b"1"),)), timeout=timeout)).revision


def test_a_url_has_members_a_prefix_and_files() -> None:
    plain, full = map(EtcdUrl.parse, ("etcd://a", "etcd://ann@a:1,[::1],B/x/y/?cacert=/c@d&password_file=/p"))
    assert (plain.addresses, plain.prefix, plain.server.has_tls) == (("a:2379",), "/gossamer/", False)
    assert (full.addresses, full.prefix, full.server.has_tls) == (("a:1", "[::1]:2379", "b:2379"), "/x/y/", True)
    assert (full.server.user, full.server.cacert, full.server.password_file) == ("ann", Path("/c@d"), Path("/p"))


@pytest.mark.parametrize(
    "url",
    [
        "etcd://ann:hush@a", "etcd://ann:hu/hush@a", "etcd://ann:12/hush@a", "etcd://ann:hush", "etcd://a?password=hush",
        "etcd://a?hush", "http://ann:hush@a", "etcd://", "etcd://a:0", "etcd://a,,b", "etcd://a?key=hush", "hush",
        "etcd://a?password_file=hush", "etcd://a?cert=", "etcd://a/hush\n", "etcd://a,ann:hush@b",
        "etcd://ann,x:hush@a",
    ],
)  # fmt: skip
def test_an_invalid_url_is_refused_and_not_quoted(url: str) -> None:
    with pytest.raises(ValueError, match=r"URL.*etcd") as raised:
        EtcdUrl.parse(url)
    assert "hush" not in str(raised.value)


@pytest.fixture
async def scripted() -> AsyncIterator[tuple[str, list[str]]]:
    """A URL, and the errors with which its server answers the next puts."""
    errors: list[str] = []

    async def answer(request: web.Request) -> web.Response:
        if request.path != "/v3/kv/put" or not errors:
            return web.json_response({"header": {"revision": "7"}, "succeeded": True})
        if (text := errors.pop(0)) == "close":
            request.transport.abort()
        return web.json_response({"message": f"etcdserver: {text}"}, status=503)

    app = web.Application()
    app.router.add_route("*", "/{path:.*}", answer)
    async with Server(app, host="127.0.0.1") as server:
        yield f"etcd://127.0.0.1:{server.port}", errors


@pytest.mark.parametrize("error", ["close", "request timed out", "leader changed", "database space exceeded", "new"])
async def test_a_write_that_may_have_an_effect_is_not_sent_again(scripted, error: str) -> None:
    url, errors = scripted
    errors += ["no leader", "too many requests", error, "not reached"]
    async with opened(url) as backend:
        with pytest.raises(OutcomeUnknown) as raised:
            await put(backend, b"k")
    assert raised.value.may_take_effect
    assert errors == ["not reached"]


async def test_a_node_with_a_url_shows_its_endpoints_and_becomes_no_voter(scripted, tmp_path: Path, capsys) -> None:
    local = {"listen": "127.0.0.1:0", "discovery": False}
    async with Node("ann", data=tmp_path / "ann", consensus=scripted[0], **local) as ann:
        server = ControlServer(ann, tmp_path, leave=lambda: None, version="0")
        await server.start()
        assert await asyncio.to_thread(run, ["status", "--data", str(tmp_path)]) == 0
        await server.stop()
        assert f"{scripted[0].removeprefix('etcd://')}; keys below /gossamer/default/\n" in capsys.readouterr().out
        async with Node("bob", bootstrap=ann.addresses, **local) as bob:
            while len(bob.members()) < 2:  # noqa: ASYNC110
                await asyncio.sleep(0.01)
            with pytest.raises(ConsensusRefused, match=r"do not use etcd|uses an etcd"):
                await bob.voters.found("ann", timeout=0.3)


@real
async def test_a_deleted_key_and_a_restored_backup_are_noticed(tmp_path: Path) -> None:
    (live := tmp_path / "live").mkdir()
    with EtcdCluster(live, 1) as etcd:
        async with opened(f"etcd://{etcd.addresses[0]}") as backend:
            await backend.grant(5, 60.0, timeout=LONG_S)
            await backend.transact(Transaction(then=(Put(b"k", b"", 5),)), timeout=LONG_S)
            await backend.keep_alive(5, key=b"k", timeout=LONG_S)
            now = (await backend.transact(Transaction(then=(Delete(b"k"),)), timeout=LONG_S)).revision
            with pytest.raises(LeaseLost):
                await backend.keep_alive(5, key=b"k", timeout=LONG_S)
            with pytest.raises(Compacted, match="backup"):
                await anext(backend.watch(ALL, now + 1, timeout=LONG_S))

            etcd.kill(0)
            assert (await backend.status(timeout=2.0))["endpoints"][0]["problem"]
            shutil.copytree(live, tmp_path / "backup")
            etcd.start(0)
            changes = backend.watch(ALL, now, timeout=LONG_S)
            await put(backend, b"lost")
            await anext(changes)
            etcd.kill(0)
            shutil.rmtree(live)
            (tmp_path / "backup").rename(live)
            etcd.start(0)
            await backend.read(ALL, timeout=LONG_S)
            await put(backend, b"new"), await put(backend, b"next")
            with pytest.raises(Compacted, match="backup"):
                await anext(changes)


@real
async def test_members_fail_and_a_watch_has_no_gap(tmp_path: Path) -> None:
    with EtcdCluster(tmp_path, 3) as etcd:
        await etcd.leader()
        async with opened("etcd://" + ",".join(etcd.addresses)) as backend, asyncio.timeout(4 * LONG_S):
            changes = backend.watch(ALL, await put(backend, b"a"), timeout=LONG_S)

            async def write_and_see(key: bytes) -> None:
                seeing = asyncio.ensure_future(anext(changes))
                while True:
                    with suppress(NoQuorum):
                        await put(backend, key, 5.0)
                        break
                events = (await seeing).events
                while events[-1].key != key:
                    events += (await anext(changes)).events
                seen.extend(events)

            seen: list[Event] = []
            await write_and_see(b"b")
            etcd.processes[0].send_signal(signal.SIGSTOP)
            await write_and_see(b"c")
            etcd.kill(0)
            await write_and_see(b"d")
            assert [each.revision for each in seen] == list(range(3, 3 + len(seen)))
            await changes.aclose()

            await backend.grant(5, 60.0, timeout=LONG_S)
            waiting = asyncio.ensure_future(anext(backend.watch(Range(b"y", b"z"), seen[-1].revision, timeout=3.0)))
            etcd.kill(follower := 3 - await etcd.leader())
            with pytest.raises(NoQuorum):  # etcd 3.4 confirms this, until the leader notices that it is alone
                await backend.keep_alive(5, timeout=3.0)
            with pytest.raises(NoQuorum):
                await waiting
            with pytest.raises(NoQuorum, match="connection refused") as raised:
                await put(backend, b"never", 3.0)
            assert not raised.value.may_take_effect
            assert {etcd.addresses[0], etcd.addresses[follower]} <= set(raised.value.missing)
            assert (await backend.read(ALL, stale=True, timeout=LONG_S)).entries
            etcd.start(0)
            assert not (await backend.read(Range.of_key(b"never"), timeout=LONG_S)).entries


@real
async def test_a_history_is_linearizable_while_leaders_are_killed_and_frozen(tmp_path: Path) -> None:
    history, ticks, progress = list[Operation](), count(), asyncio.Event()

    async def work(backend: EtcdBackend, is_writer: bool) -> None:
        while True:
            call = next(ticks)
            what = ("write", b"%d" % call) if is_writer else ("read",)
            try:
                step = Put(b"k", what[1]) if is_writer else Get(b"k")
                found = (await backend.transact(Transaction(then=(step,)), timeout=1.5)).found
                history.append(Operation(call, what, found and found[0] and found[0].value, next(ticks)))
                progress.set()
            except OutcomeUnknown:
                history.append(Operation(call, what))
            except NoQuorum:
                pass
            except asyncio.CancelledError:
                history.append(Operation(call, what))
                raise

    async def wait_for_progress() -> None:
        for _ in range(100):
            progress.clear()
            await progress.wait()

    with EtcdCluster(tmp_path, 3) as etcd:
        await etcd.leader()
        async with AsyncExitStack() as stack, asyncio.timeout(4 * LONG_S), asyncio.TaskGroup() as group:
            urls = ["etcd://" + ",".join(etcd.addresses[at:] + etcd.addresses[:at]) for at in range(3)]
            backends = [await stack.enter_async_context(opened(each)) for each in urls]
            workers = [group.create_task(work(each, is_writer)) for each in backends for is_writer in (True, False)]
            for fault in signal.SIGKILL, signal.SIGSTOP, signal.SIGKILL:
                await wait_for_progress()
                etcd.processes[leader := await etcd.leader()].send_signal(fault)
                await wait_for_progress()
                etcd.kill(leader)
                etcd.start(leader)
            await wait_for_progress()
            for each in workers:
                each.cancel()
    assert sum(each.end == NEVER for each in history) > len(workers)
    assert linearizable(history) is Answer.YES


@real
async def test_a_compaction_is_reported_also_at_the_revision_of_a_deletion(tmp_path: Path) -> None:
    with EtcdCluster(tmp_path, 1) as etcd:
        async with opened(f"etcd://{etcd.addresses[0]}") as backend:
            before = await put(backend, b"k")
            deleted = (await backend.transact(Transaction(then=(Delete(b"k"),)), timeout=LONG_S)).revision
            later = await put(backend, b"l")
            await etcd.ask("kv/compaction", revision=deleted, physical=True)
            with pytest.raises(Compacted) as raised:
                await anext(backend.watch(ALL, before, timeout=LONG_S))
            assert (raised.value.after, raised.value.oldest) == (before, deleted)
            with pytest.raises(Compacted):
                await backend.read(ALL, revision=before, timeout=LONG_S)
            async with aclosing(backend.watch(ALL, deleted, timeout=LONG_S)) as changes:
                assert (await anext(changes)).events == (Event(b"l", b"1", later),)


@real
async def test_tls_and_passwords(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    authority = Authority(tmp_path)
    server, named, client = authority.sign("server"), authority.sign("ann"), authority.sign("client", uri="urn:client")
    tls = ssl.create_default_context(cafile=authority.path)
    tls.load_cert_chain(client)
    flags = [f"--cert-file={server}", f"--key-file={server}", f"--trusted-ca-file={authority.path}"]
    (password := tmp_path / "password").write_text("hush-1\n")
    monkeypatch.setenv("GOSSAMER_ETCD_PASSWORD", "hush-wrong")
    with EtcdCluster(tmp_path, 1, [*flags, "--client-cert-auth", "--bcrypt-cost=4"], tls) as etcd:
        await etcd.leader()
        host, files = etcd.addresses[0], f"cacert={authority.path}&cert={client}"
        async with opened(f"etcd://root@{host}?{files}&password_file={password}") as backend:
            first = await put(backend, b"a")  # before etcd asks for passwords
            await etcd.ask("auth/user/add", name="root", password="hush-1")
            await etcd.ask("auth/role/add", name="root")
            await etcd.ask("auth/user/grant", user="root", role="root")
            await etcd.ask("auth/enable")
            assert await put(backend, b"b") == first + 1
            token = (await etcd.ask("auth/authenticate", name="root", password="hush-1"))["token"]
            await etcd.ask("auth/user/add", token=token, name="bob", password="hush-wrong")
            token = (await etcd.ask("auth/authenticate", name="root", password="hush-1"))["token"]
            await etcd.ask("auth/user/changepw", token=token, name="root", password="hush-2")  # ends its tokens
            password.write_text("hush-2")
            async with aclosing(backend.watch(ALL, first, timeout=LONG_S)) as changes:
                assert (await anext(changes)).revision == first + 1
            await backend.grant(1, 5.0, timeout=LONG_S)
            await backend.keep_alive(1, timeout=LONG_S)
        for url, words in {
            f"etcd://root@{host}?{files}": "authentication failed",
            f"etcd://bob@{host}?{files}": "permission denied",
            f"etcd://{host}?{files}": "requires a user",
            f"etcd://root@{host}?{files}&password_file={tmp_path}/none": "cannot be read",
            f"etcd://root@{host}?cacert={authority.path}&cert={named}": "without a common name",
            f"etcd://root@{host}?cacert={authority.path}": "client certificate",
            f"etcd://root@{host}?cacert={password}": "no certificate in PEM",
            f"etcds://root@{host}": "certificate is not valid",
            f"etcd://root@{host}": "etcds://",
        }.items():
            async with opened(url) as backend:
                with pytest.raises((ConsensusRefused, NoQuorum), match=words) as raised:
                    await put(backend, b"c", 3.0)
            assert not isinstance(raised.value, OutcomeUnknown)
            assert "hush" not in "".join(traceback.format_exception(raised.value))
