"""What nodes write to their archives, and what ``history`` finds: in simulated worlds, and on a real disk."""

from __future__ import annotations

import asyncio
import json
import sqlite3
from collections.abc import Iterator, Sequence
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner

from gossamer import (
    Agent,
    ArchiveConfig,
    ArchiveList,
    ArchiveQuery,
    ArchiveRow,
    ArchiveRowsLost,
    HandlerFailed,
    MemoryArchive,
    Node,
    NodeConfig,
    RequestTimeout,
    RowRefused,
    TaskContext,
    register_archive,
)
from gossamer.mesh.cli.output.values import plain
from gossamer.mesh.integrations.archive.cli.history import history as history_command
from gossamer.mesh.integrations.archive.drivers import DRIVERS
from gossamer.sim import SimNode, World
from gossamer.sim.convergence import everybody_sees_everybody
from tests.mesh.integrations.archive.archives import TEXTS, VALUE, define

LOCAL: dict[str, Any] = {"listen": "127.0.0.1:0", "discovery": False}


class Choosy(MemoryArchive):
    """It refuses the tasks whose argument is "bad"."""

    async def put(self, rows: Sequence[ArchiveRow]) -> None:
        if any(each.kind == "task" and each.value["arguments"] == "bad" for each in rows):
            raise RowRefused("it is bad")
        await super().put(rows)


@pytest.fixture
def server() -> MemoryArchive:
    register_archive("test", lambda _: archive)
    return (archive := Choosy())


@pytest.fixture
def world() -> Iterator[World]:
    with World(1) as made:
        yield made


def start(world: World, count: int, keep: float = 0.01, **options: Any) -> list[SimNode]:
    def program(name: str, **given: Any) -> Node:
        node = Node(name, secret="the secret of a world", **{"archive": True, **options, **given})
        node.add(define(Agent("worker"), keep))
        return node

    nodes = world.spawn(count, program=program)
    world.run_until(everybody_sees_everybody)
    return nodes


def finish(world: World, node: SimNode, values: Sequence[Any], name: str = "echo", **options: Any) -> list[str]:
    async def one(value: Any) -> str:
        await (task := await node.node.submit(name, value, **options))
        return task.id

    async def run() -> list[str]:
        return await asyncio.gather(*map(one, values))

    return world.run_in(node, run())


def history(world: World, node: SimNode, id: str = "", **filters: Any) -> ArchiveList:
    return world.run_in(node, node.node.history(id, **{"limit": None, **filters}))


def stored(world: World, server: MemoryArchive, kind: Any = "task") -> list[ArchiveRow]:
    return world.run(server.find(ArchiveQuery(kind, limit=10**6)))


def ids(rows: Sequence[ArchiveRow]) -> list[str]:
    return sorted(each.id for each in rows)


def test_any_node_finds_a_task_at_once_and_after_the_mesh_has_forgotten_it(world: World) -> None:
    nodes = start(world, 4)
    [id] = finish(world, nodes[0], [{"value": VALUE}])
    for _ in range(2):
        for node in nodes:
            [row] = found = history(world, node)
            assert (row.id, row.state, row.value["result"], found.silent) == (id, "completed", VALUE, ())
        world.run_for(3)
    assert not world.run_in(nodes[0], nodes[0].node.tasks())
    assert ids(history(world, nodes[1], id[:5], name="echo", state="completed", since=60)) == [id]
    for other in ({"name": "steps"}, {"state": "failed"}, {"since": 1}, {"id": id[1:]}):
        assert not history(world, nodes[1], **other)


def test_events_are_those_of_the_task_also_of_a_long_one(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("gossamer.mesh.integrations.archive.collector.JOURNAL_BYTES_MAX", 4000)
    [node] = start(world, 1, keep=60)
    whole, cut = finish(world, node, [{"count": 12}, {"count": 12, "size": 1000}], "steps")

    async def events() -> list[Any]:
        return [(each.seq, each.state, each.text) async for each in node.node.task(whole).events()]

    def archived(id: str) -> list[Any]:
        return [(each.value["seq"], each.state, each.value["text"]) for each in history(world, node, id, kind="event")][
            ::-1
        ]

    assert archived(whole) == world.run_in(node, events())
    assert archived(cut) == archived(whole)[:6]
    [row] = history(world, node, cut)
    assert (row.value["result"], row.value["omitted_entries"]) == (12, 8)


def test_a_key_that_is_used_again_has_a_row_for_each_run(world: World) -> None:
    [node] = start(world, 1)
    [id] = finish(world, node, [1], key="k")
    world.run_for(3)
    assert finish(world, node, [2], key="k") == [id]
    assert [each.value["result"] for each in history(world, node, id)] == [2, 1]


def test_a_retry_replaces_the_failure_also_if_a_keeper_has_missed_it(world: World) -> None:
    runs: list[int] = []
    nodes = start(world, 3)

    async def flaky(ctx: TaskContext) -> None:
        runs.append(1)
        assert len(runs) > 1

    agent = Agent("flaky")
    agent.task("flaky", retries=0, keep=5)(flaky)
    world.run_in(nodes[0], _call(nodes[0].node.add, agent))
    task = world.run_in(nodes[0], nodes[0].node.submit("flaky"))
    world.run_until(lambda: task.state == "failed")
    [row] = history(world, nodes[1], state="failed")
    assert "AssertionError" in row.value["traceback"]
    with world.partition(nodes[:2], nodes[2:]):
        world.run_in(nodes[0], task.retry())
        world.run_for(20)
    world.run_until(everybody_sees_everybody, 60)
    assert [each.state for each in history(world, nodes[2])] == ["completed"]
    assert not history(world, nodes[2], state="failed")


async def _call(function: Any, *arguments: Any) -> Any:
    return function(*arguments)


def test_a_member_that_does_not_answer_is_named_and_pages_lose_nothing(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("gossamer.mesh.integrations.archive.history.PAGE", 4)
    nodes = start(world, 5)
    all = finish(world, nodes[0], range(15))
    nodes[4].pause()
    found = history(world, nodes[1])
    assert (ids(found), found.silent, found.has_more) == (sorted(all), (nodes[4].name,), False)
    first = history(world, nodes[1], limit=8)
    assert (first, first.has_more, first.silent) == (found[:8], True, (nodes[4].name,))


@pytest.mark.parametrize("pause_s", [0.003, 1])
def test_a_scale_down_to_one_node_keeps_the_history(world: World, pause_s: float) -> None:
    nodes = start(world, 5, archive_calls=True)
    all = finish(world, nodes[0], range(10))
    for number in range(6):
        world.run_in(nodes[0], nodes[0].node.call("double", number))
    world.run_for(3)
    assert not world.run_in(nodes[0], nodes[0].node.tasks())
    stops = []
    for each in nodes[:-1]:
        stops.append(each.begin_stop())
        world.run_for(pause_s)
    world.run_until(lambda: not [each for each in stops if not each.done()], 90)
    assert ids(history(world, nodes[-1])) == sorted(all)
    assert len(history(world, nodes[-1], kind="call")) == 6


def test_a_crash_before_the_batch_is_written_loses_nothing(world: World, server: MemoryArchive) -> None:
    [node] = start(world, 1, archive=server)
    all = finish(world, node, range(5))
    world.run_for(0.1)
    node.kill()
    assert not stored(world, server)
    world.run_for(60)  # their time is over when the node starts
    node.restart()
    world.run_for(5)
    assert ids(stored(world, server)) == sorted(all)


def test_an_outage_only_delays_and_a_bad_row_blocks_no_other(world: World, server: MemoryArchive) -> None:
    server.is_down = True
    nodes, lost = start(world, 3, archive="test://"), list[Any]()
    nodes[0].node.observe(lambda event: isinstance(event, ArchiveRowsLost) and lost.append(event))
    *good, bad = finish(world, nodes[0], [*range(9), "bad"])
    world.run_for(60)
    found = history(world, nodes[0])
    assert (len(found), found.silent) == (10, ("test://",))
    server.is_down = False
    world.run_for(6)
    assert ids(stored(world, server)) == sorted(good)
    assert ids(stored(world, server, "event")) == sorted([*good, bad] * 3)
    assert [(each.count, bad in each.reason) for each in lost] == [(1, True)]


def test_nodes_that_stop_during_an_outage_leave_their_rows_to_another(world: World, server: MemoryArchive) -> None:
    server.is_down = True
    nodes = start(world, 4, archive="test://")
    all = finish(world, nodes[0], range(12))
    world.run_for(3)
    for each in nodes[1:]:
        each.stop()
    server.is_down = False
    world.run_for(6)
    assert ids(stored(world, server)) == sorted(all)


@pytest.mark.parametrize("calls", [False, True, "bodies"])
def test_calls_and_their_bodies_are_archived_only_on_request(world: World, calls: Any) -> None:
    [node] = start(world, 1, archive_calls=calls)
    world.run_in(node, node.node.call("double", "a\0"))
    world.run_for(0.01)
    with pytest.raises(HandlerFailed):
        world.run_in(node, node.node.call("double", {"value": None}))
    found = [each.value for each in history(world, node, kind="call")]
    assert [(each["state"], each["error"][:9]) for each in found] == [
        ("failed", "TypeError"),
        ("completed", ""),
    ] * bool(calls)
    assert [each["result"] for each in found if "result" in each] == [None, "a\0a\0"] * (calls == "bodies")


def test_since_may_be_a_timestamp(world: World) -> None:
    [node] = start(world, 1)
    finish(world, node, [1])
    world.run_for(10)
    later = finish(world, node, [2])
    at_ms = history(world, node)[0].at_ms
    assert ids(history(world, node, since=at_ms / 1000 - 5)) == later
    with pytest.raises(ValueError, match="in seconds"):
        history(world, node, since=at_ms)


def test_a_clock_that_is_ahead_removes_no_rows_from_the_database(world: World) -> None:
    class Timed(MemoryArchive):
        time_ms = 0

        async def now_ms(self) -> int:
            return self.time_ms

    server = Timed()
    register_archive("test", lambda _: server)
    [node] = start(world, 1, archive="test://?keep_days=1")
    finish(world, node, [1])
    world.run_for(5)
    [row] = world.run(server.find(ArchiveQuery()))
    node.skew(400 * 86_400)
    for days, left in (0, [row]), (2, []):
        server.time_ms = row.at_ms + days * 86_400_000
        node.kill()
        node.restart()
        world.run_for(5)
        assert world.run(server.find(ArchiveQuery())) == left


def test_a_call_that_timed_out_is_archived_with_the_cause(world: World) -> None:
    [node], agent = start(world, 1, archive_calls=True), Agent("slow")

    @agent.capability("wait")
    async def wait() -> None:
        await asyncio.Event().wait()

    async def call() -> None:
        node.node.add(agent)
        await node.node.call("wait", timeout=1)

    with pytest.raises(RequestTimeout):
        world.run_in(node, call())
    world.run_for(1)
    assert "timed out" in history(world, node, kind="call")[0].value["error"]


def test_a_burst_of_large_calls_is_written_early(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("gossamer.mesh.integrations.archive.collector.BATCH_BYTES", 1000)
    monkeypatch.setattr("gossamer.mesh.integrations.archive.collector.WAITING_BYTES_MAX", 8000)
    [node] = start(world, 1, archive_calls="bodies")
    for _ in range(5):
        world.run_in(node, node.node.call("double", "x" * 1000))
    assert len(history(world, node, kind="call")) == 5


def test_a_mirror_gets_what_was_compacted_in_its_absence(world: World, server: MemoryArchive) -> None:
    start(world, 1, archive="test://", mirror="main")
    start(world, 1, archive=False)
    mirror, writer = world.nodes
    writer.node.register("removed").set(1)
    world.run_for(7)
    with world.partition([mirror], [writer]):
        world.run_for(30)
        writer.node.space().delete("removed")
        for value in [*(bytes([number]) * 50_000 for number in range(30)), "last"]:
            writer.node.register("kept").set(value)
            world.run_for(0.2)
    world.run_until(lambda: mirror.node.register("kept").value == "last", within=120)
    world.run_for(7)
    assert {row.id: row.value for row in stored(world, server, "key") if row.state == "present"} == {"kept": "last"}


def test_a_mirror_follows_its_space_through_faults(world: World, server: MemoryArchive) -> None:
    one, two, three = nodes = start(world, 3, archive="test://", mirror="main")

    def mirrored() -> dict[str, Any]:
        world.run_for(7)
        return {each.id: each.value for each in stored(world, server, "key") if each.state == "present"}

    for key in TEXTS:
        one.node.register(key).set(VALUE)
    assert mirrored() == dict.fromkeys(TEXTS, VALUE)
    three.skew(3600)
    with world.partition([one, two], [three]):
        three.node.counter("n").increment(5)
        one.node.counter("n").increment()
        world.run_for(1)
        three.kill()  # its row has the higher version
        assert mirrored()["n"] == 1
    server.is_down = True
    one.node.space().delete(TEXTS[0])
    world.run_for(1)
    for each in nodes[:2]:
        each.kill()
    server.is_down = False
    for each in nodes:
        each.restart()
    assert mirrored() == {**dict.fromkeys(TEXTS[1:], VALUE), "n": 6}
    world.run_in(one, one.node.drop_space("main"))
    assert mirrored() == {}


@pytest.mark.parametrize("returns", [True, False])
def test_a_node_that_restarts_alone_does_not_set_a_mirror_back(
    world: World, server: MemoryArchive, returns: bool
) -> None:
    one, two = start(world, 2, archive="test://", mirror="main")
    id = one.node.id

    def mirrored() -> dict[str, Any]:
        world.run_for(15)
        return {each.id: each.value for each in stored(world, server, "key") if each.state == "present"}

    for value, keys, stopping in ((1, "ab", two), (2, "abc", one)):
        for key in keys:
            one.node.register(key).set(value)
        world.run_for(3)
        stopping.stop()
    two.restart()
    two.node.register("a").set(3)
    assert mirrored() == {"a": 3, "b": 2, "c": 2}
    if returns:
        one.restart()
    else:
        world.run_in(two, _call(two.node.retire, id))
    assert mirrored() == ({"a": 3, "b": 2, "c": 2} if returns else {"a": 3, "b": 1})


def test_each_wrong_filter_is_named(world: World) -> None:
    [node] = start(world, 1)
    all = finish(world, node, [1])
    assert ids(history(world, node, state=["failed", "completed"])) == all
    assert not history(world, node, state={"failed", "canceled"})
    wrong: dict[str, Any] = {"limit": 0, "kind": "events", "state": 5, "id": None, "name": len}
    for name, given in wrong.items():
        with pytest.raises(ValueError, match=f"^{name} must be [^;]*, not {given!r}$"):
            history(world, node, **{name: given})


def test_a_new_node_that_is_alone_does_not_empty_a_mirror(world: World, server: MemoryArchive) -> None:
    world.run(server.put([row := ArchiveRow("key", "r", 1, 1, "k", "main", "present", 1)]))
    start(world, 1, archive="test://", mirror="main")
    world.run_for(15)
    assert stored(world, server, "key") == [row]


def test_a_simulated_node_has_no_archive_unless_asked(world: World) -> None:
    [node] = start(world, 1, archive=None)
    finish(world, node, [1])
    found = history(world, node)
    assert (found, found.archives) == ([], 0)


# -- on a real disk ----------------------------------------------------------------------------------------------------


async def run_tasks(data: Path, values: Sequence[Any], keep: float = 60, **options: Any) -> ArchiveList:
    async with Node("ann", data=data, **LOCAL, **options) as node:
        node.add(define(Agent("worker"), keep))
        for each in values:
            await (await node.submit("echo", {"value": each}))
        return await node.history()


def command(*words: str) -> Any:
    return CliRunner().invoke(history_command, words, standalone_mode=False)


async def test_the_default_archive_can_be_read_without_a_node_and_is_rebuilt(tmp_path: Path) -> None:
    await run_tasks(tmp_path, [VALUE], archive=False)
    file = tmp_path / "archive.db"
    assert not file.exists()
    [second, first] = await run_tasks(tmp_path, [2], mirror="main")
    assert (first.value["result"], file.stat().st_mode & 0o777) == (VALUE, 0o600)
    done = await asyncio.to_thread(command, first.id[:8], "--archive", f"sqlite:///{file}", "--json", "--since", "7d")
    [task] = json.loads(done.stdout)
    assert (task["result"], [each["seq"] for each in task["events"]]) == (plain(VALUE), [1, 2, 3])
    done = await asyncio.to_thread(command, first.id, "--archive", str(file))
    assert "completed" in done.stdout and "\0" not in done.stdout
    with closing(sqlite3.connect(file)) as db, db:
        db.execute("UPDATE node_items SET body = x'c1' WHERE row_id = ?", (second.row_id,))
    assert await run_tasks(tmp_path, []) == [first]
    file.write_bytes(b"no database" * 1000)
    assert await run_tasks(tmp_path, []) == [second, first]


def test_a_script_without_a_disk_sends_its_last_task_before_it_ends(tmp_path: Path) -> None:
    with Node(archive=(url := f"sqlite:///{tmp_path}/shared.db"), **LOCAL) as node:
        node.add(define(Agent("worker"), 60))
        node.submit("echo", 1).result()
    with Node(archive=url, **LOCAL) as node:
        assert [each.value["result"] for each in node.history()] == [1]


def test_an_empty_list_names_its_cause(tmp_path: Path) -> None:
    with Node(archive=(url := f"sqlite:///{tmp_path}/shared.db"), mirror="orders", **LOCAL) as node:
        node.space("orders").counter("n").increment()
    assert "empty or does not exist" in command("--archive", f"{url}?prefix=other").stderr
    assert "orders" in command("--archive", url, "--mirror", "ordres").stderr
    assert "--archive-calls" in command("--archive", url, "--calls").stderr
    done = command("--archive", url, "--mirror", "orders", "--state", "deleted", "--json")
    assert (json.loads(done.stdout), done.stderr) == ([], "")


def test_only_states_that_are_archived_are_suggested() -> None:
    assert "pending" not in (text := str(command("--state", "faild").exception)) and "canceled" in text
    assert "canceled" not in str(command("--calls", "--state", "faild").exception)


async def test_the_default_archive_is_bounded_in_size_and_age(tmp_path: Path) -> None:
    config = NodeConfig(archive=ArchiveConfig(bytes_max=1 << 20))
    found = await run_tasks(tmp_path, [[at, "x" * 60_000] for at in range(12)], config=config)
    assert 5 < len(found) < 9 and [each.value["result"][0] for each in found] == [*range(11, 11 - len(found), -1)]
    assert await run_tasks(tmp_path, [], config=config) == found
    assert not await run_tasks(tmp_path, [], config=NodeConfig(archive=ArchiveConfig(keep_s=1e-6)))


@pytest.mark.parametrize(
    ("words", "text"),
    [
        (["--state", "pending"], "task list"),
        (["--state", "faild"], "failed"),
        (["--archive", "sqlite:///nowhere/a.db"], "is not a file"),
        (["--archive", "db/mesh"], "malformed"),
        (["--mirror", "main", "--calls"], "cannot be combined"),
    ],
)
def test_a_wrong_command_names_its_remedy(words: list[str], text: str) -> None:
    assert text in str(command(*words).exception)


@pytest.mark.parametrize(
    "options",
    [
        {"mirror": "main"},
        {"archive_calls": True},
        {"archive": False, "mirror": "a", "data": "d"},
        {"archive_calls": "all"},
    ],
)
def test_what_would_be_archived_nowhere_is_refused(options: dict[str, Any]) -> None:
    with pytest.raises(ValueError, match="archive"):
        Node(**options)


@pytest.mark.parametrize("seed", range(2))
def test_a_mirror_follows_partial_spaces_that_its_node_does_not_keep(seed) -> None:
    names = [*"abcd"]
    with World(seed=seed) as world:
        writer, *_ = world.spawn(3)
        (mirror,) = world.spawn(1, archive=True, mirror=names)
        world.run_for(5.0)
        for count in (1, 2):
            for name in names:
                writer.node.space(name, replicas=1).counter("n").increment()
            world.run_for(20.0)
            rows = world.run(mirror.node.history(kind="key"))
            assert {row.name: row.value for row in rows} == dict.fromkeys(names, count)
            for name in names:
                world.run(mirror.node.space(name).close())
            world.run_for(20.0)


def test_history_has_one_current_row_for_a_key_of_several_mirrors(world: World) -> None:
    (stays,) = world.spawn(1, archive=True, mirror="main")
    (ends,) = world.spawn(1, archive=MemoryArchive(), mirror="main")
    for value in (1, 2):
        stays.node.register("key").set(value)
        world.run_for(10.0)
        assert [row.value for row in world.run(stays.node.history(kind="key"))] == [value]
        ends.stop()
        ends.restart(mirror=[])


@pytest.mark.parametrize("tasks_after", [0, 4])
def test_a_database_that_has_lost_rows_is_reported(
    world: World, server: MemoryArchive, caplog: pytest.LogCaptureFixture, tasks_after: int
) -> None:
    [node] = start(world, 1, archive="test://")
    finish(world, node, [1, "bad"])
    world.run_for(60)
    assert "resend=" not in caplog.text
    world.run(server.prune("task", 1 << 60))
    for number in range(4):
        if number < tasks_after:
            finish(world, node, [number])
        world.run_for(10)
    assert caplog.text.count("resend=") == 1


async def test_a_new_value_of_resend_fills_a_database_again(tmp_path: Path) -> None:
    url = f"sqlite:///{tmp_path}/shared.db"
    async with Node(data=tmp_path / "node", archive=url, **LOCAL) as node:
        node.add(define(Agent("worker")))
        await (await node.submit("echo", 1))
    for file in tmp_path.glob("shared.db*"):  # noqa: ASYNC240
        file.unlink()
    for query, count in (("", 0), ("?resend=monday", 1)):
        async with Node(data=tmp_path / "node", archive=url + query, **LOCAL):
            pass
        async with DRIVERS.create(DRIVERS.parse(url)) as archive:
            assert len(await archive.find(ArchiveQuery())) == count
