"""Tasks of format 2 are imported. Records are spelled out as 0.2 wrote them; ``tests/released`` has real ones."""

from __future__ import annotations

from itertools import permutations
from typing import Any

import pytest
from msgspec.msgpack import decode, encode

from gossamer import AlreadyAnswered, KeepersUnreachable, TaskCanceled, TaskFailed, UnknownTask
from gossamer.mesh.extensions.blobs.wire import FENCED, Line
from gossamer.mesh.extensions.tasks.journal.operation_names import EMPTY_NAME
from gossamer.mesh.extensions.tasks.journal.wire import id_of
from gossamer.mesh.migrations.format_2.records import read_entry
from gossamer.sim import SimNode, World
from tests.mesh.extensions.tasks.support import WITHIN_S, Shop, events_named, start, step_until, submit
from tests.mesh.test_outdated import WAY, use_releases

ID = id_of("default", "order", "k")
ARGUMENTS = {"steps": 2, "asks": True}
JOURNAL = [
    ["submitted", "order", "default", ARGUMENTS, 1000, "ann"],
    ["began", 1001],
    ["step", "step 0", "step 0"],
    ["step", "step 1", "step 1"],
    ["asked", "pay?"],
    ["answered", "pay?", True],
    ["once", "pay"],
    ["step", "pay", "pay"],
    ["ended", "completed", 1002, "pay"],
]
SUBMITTED, STEPPED, ASKING, PAYING, PAID, ENDED = (JOURNAL[:length] for length in (1, 3, 5, 7, 8, 9))
ORDERS = [
    pytest.param(order, marks=[pytest.mark.slow] if order != (0, 1, 2) else []) for order in permutations(range(3))
]


def leave(world: World, *journals: list[Any], notes: dict[str, Any] | None = None, keep_s: int = 3600) -> None:
    """Kill all nodes, each with one of these copies of the task on its disk."""
    epoch = [1, str(world.nodes[0].node.id)]
    for host, journal in zip(world.nodes, journals, strict=True):
        if not journal:
            continue
        is_closed = journal == ENDED
        now_ms = host.inside.env.now() // 1_000_000
        times = [now_ms, now_ms + 1000 * keep_s] if is_closed else [0, 0]
        state = "completed" if is_closed else "processing"
        head = {"name": "order", "namespace": "default", "priority": 1, "state": state, "at_ms": 1000}
        lines = [[epoch, encode(entry), bytes([seq])] for seq, entry in enumerate(journal, 1)]
        noted = {name: [1, encode(note)] for name, note in (notes or {}).items()}
        header = ["task", ID, 3, epoch, epoch, len(lines), lines[-1][2], head, *times, 0, noted]
        apart = {f"e/{ID}/{seq:010d}": encode(line) for seq, line in enumerate(lines, 1) if len(lines) > 6}
        row = {f"{'c' if is_closed else 'o'}/{ID}": encode([header, [] if apart else lines])}
        world.run_in(host, host.node.store("mesh.records").update(apart | row))
    for host in world.nodes:
        host.kill()


def restart(*hosts: SimNode) -> None:
    for host in hosts:
        host.restart()


def result(world: World, host: SimNode) -> Any:
    return world.run(host.node.task(ID).result(), WITHIN_S)


def assert_one_task(world: World, state: str = "completed") -> None:
    for host in world.nodes:
        assert [(task.id, task.state) for task in world.run(host.node.tasks())] == [(ID, state)]
        assert {key for key, _ in host.node.store("mesh.records").page("", "z", 9)} <= {f"t/{ID}"}


@pytest.mark.parametrize("order", ORDERS)
@pytest.mark.parametrize("gap_s", [0.0, 4.0, 20.0])
@pytest.mark.parametrize("best", [PAID, ENDED], ids=["paid", "ended"])
def test_directories_that_start_in_turn_continue_the_best_copy(world: World, order, gap_s: float, best) -> None:
    hosts = start(world, 3, shop := Shop())
    leave(world, STEPPED, ASKING, best)
    for index in order:
        hosts[index].restart()
        world.run_for(gap_s)
    assert result(world, hosts[0]) == "pay"
    world.run_for(10.0)
    assert_one_task(world)
    assert gap_s > 10.0 or not any(host.inside.facts.counts["task.duplicated"] for host in hosts)
    was_shortest_alone = order[0] == 0 and gap_s > 10.0
    assert shop.ran == ({"step 1": 1} if was_shortest_alone else {})


@pytest.mark.parametrize("order", ORDERS)
@pytest.mark.parametrize(
    "copies",
    [(SUBMITTED, STEPPED, ASKING), (ASKING, PAYING, PAID), (PAID, ENDED, ENDED)],
    ids=["all wait", "one has paid", "all end"],
)
def test_directories_that_ran_alone_have_one_task_when_they_meet(world: World, order, copies) -> None:
    hosts = start(world, 3, shop := Shop())
    leave(world, *copies)
    for index in order:
        hosts[index].restart()
        world.run_for(15.0)
        assert world.run(hosts[index].node.task(ID).refresh()).state in ("waiting_input", "failed", "completed")
        hosts[index].stop()
    shop.ran.clear()
    restart(*(hosts[index] for index in order))
    world.run_for(15.0)
    if PAID not in copies:
        assert_one_task(world, "waiting_input")
        world.run(hosts[0].node.task(ID).answer(True))
    assert result(world, hosts[0]) == "pay"
    assert_one_task(world)
    assert shop.ran == ({} if PAID in copies else {"pay": 1})


@pytest.mark.parametrize("size", [1, pytest.param(3, marks=pytest.mark.slow)])
def test_handles_follow_the_copy_that_counts_when_a_cut_heals(world: World, size: int) -> None:
    hosts = start(world, 2 * size, shop := Shop())
    leave(world, *[ASKING] * len(hosts))
    with world.partition(hosts[:size], hosts[size:]):
        restart(*hosts)
        world.run_for(15.0)
        idle = [host.node.task(ID) for host in hosts]
        for task in idle:
            world.run(task.refresh())
        waiting = [world.start_in(host, host.node.task(ID).result()) for host in hosts]
        duplicated = events_named(hosts, "task.duplicated")
        world.run_for(1.0)
    world.run_for(40.0)
    world.run(idle[0].answer(True))
    assert [world.run(task.result()) for task in idle] == ["pay"] * len(hosts)
    world.run_for(1.0)
    assert [call.result() for call in waiting] == ["pay"] * len(hosts)
    assert shop.ran == {"pay": 1} and duplicated
    assert_one_task(world)


@pytest.mark.parametrize("commits", [2, *(pytest.param(n, marks=pytest.mark.slow) for n in (1, *range(3, 22)))])
@pytest.mark.parametrize(("count", "victims"), [(1, 1), (3, 1), (3, 3)])
def test_a_crash_after_any_commit_of_the_import_leaves_one_task(world: World, commits, count, victims) -> None:
    hosts = start(world, count, shop := Shop())
    pages = [["news", None, None, bytes(90_000)]] * 3
    leave(world, ASKING + pages, *[STEPPED] * (count - 1), notes={"seen": True})
    restart(*hosts)
    world.run_for(9.9)
    wanted = sum(host.machine.disk.commits for host in hosts) + commits
    until = world.now + 1.0
    step_until(world, lambda: sum(host.machine.disk.commits for host in hosts) >= wanted or world.now > until)
    for host in hosts[:victims]:
        host.crash()
    restart(*hosts[:victims])
    world.run_for(40.0)
    task = hosts[-1].node.task(ID)
    world.run(task.answer(True))
    assert world.run(task.result()) == "pay" and task.notes == {"seen": True}
    assert shop.ran == {"pay": 1}
    assert_one_task(world)


@pytest.mark.parametrize("best", [PAID, ENDED], ids=["paid", "ended"])
def test_a_copy_that_returns_after_the_task_was_forgotten_does_not_run(world: World, best) -> None:
    first, late = start(world, 2, shop := Shop(keep=20.0))
    leave(world, best, STEPPED, keep_s=20)
    restart(first)
    assert result(world, first) == "pay"
    world.run_for(30.0)
    restart(late)
    world.run_for(15.0)
    with pytest.raises(UnknownTask):
        result(world, late)
    assert not shop.ran
    again = submit(world, late, key="k")
    assert world.run(again.result()) == "pay" and shop.ran == {"pay": 1}


def test_a_task_is_listed_and_holds_its_key_before_its_import(world: World) -> None:
    _, bare = hosts = start(world, 2, shop := Shop())
    leave(world, PAID, [])
    restart(*hosts)
    assert [task.id for task in world.run(bare.node.tasks())] == [ID]
    assert world.run(submit(world, bare, key="k", **ARGUMENTS).result()) == "pay"
    assert not shop.ran


FAILED = [*ASKING, ["ended", "failed", 1002, None, "no paper", 1]]
ANSWER = {"answer/pay?": {"value": True, "by": "bob"}}
RETRY = {"wish/1": {"do": "pause"}, "wish/2": {"do": "retry"}}


@pytest.mark.parametrize(
    ("journal", "notes", "error"),
    [
        (ASKING, ANSWER, None),
        (ASKING, {"wish/1": {"do": "cancel"}}, TaskCanceled),
        (PAYING, {}, TaskFailed),
        (FAILED, {}, TaskFailed),
        (FAILED, RETRY | ANSWER, None),
        (FAILED, RETRY | {"wish/3": {"do": "cancel"}}, TaskCanceled),
        ([*FAILED, ["began", 1003]], RETRY | ANSWER, None),
    ],
)
def test_answers_and_requests_count_as_they_did(world: World, journal, notes, error) -> None:
    (host,) = start(world, 1, shop := Shop())
    leave(world, journal, notes=notes)
    restart(host)
    if error is None:
        with pytest.raises(AlreadyAnswered):
            world.run(host.node.task(ID).answer(False, question="pay?"))
        assert result(world, host) == "pay"
    else:
        with pytest.raises(error):
            result(world, host)
    assert shop.ran == ({} if error else {"pay": 1})


def test_a_damaged_copy_gives_way_to_another(world: World) -> None:
    hosts = start(world, 2, shop := Shop())
    leave(world, ENDED, PAID)
    assert hosts[0].rot(1 << 20, lambda table, key: not key.endswith(b"/0000000003"))
    restart(*hosts)
    assert result(world, hosts[0]) == "pay" and not shop.ran


def test_a_task_waits_while_a_refused_node_may_run_it(world: World, monkeypatch) -> None:
    new, old = start(world, 2, shop := Shop())
    leave(world, STEPPED, [])
    use_releases(monkeypatch, old.name)
    restart(new, old)
    with pytest.raises(KeepersUnreachable, match=WAY):
        result(world, new)
    assert not shop.ran
    old.kill()
    world.run_for(55.0)
    assert not shop.ran  # it may return with a better copy
    world.run_until(lambda: shop.ran, within=200.0)


def test_a_member_hands_out_its_copy_and_imports_it_when_another_importer_names_it(world: World) -> None:
    holder, asker = start(world, 2, Shop())
    leave(world, ASKING, [])
    restart(holder, asker)
    world.run_for(1.0)

    def ask(*questions: list[Any]) -> Any:
        return decode(world.run(asker.node.request(holder.name, "mesh/records", encode(questions))))

    read = [5, ID, 0]
    claim = [2, ID, [2, "me"]]
    copy, named = ask(read, claim)
    assert [decode(body) for _, body, _ in copy[3]] == ASKING
    assert (named[0], named[2]) == (FENCED, copy[2])
    world.run_for(1.0)
    (tombstone,) = ask(read)
    assert "state" not in tombstone[2][7]
    assert_one_task(world, "waiting_input")


@pytest.mark.parametrize("entry", [["once", ""], ["step", "", None]])
def test_a_once_without_a_name_is_found_under_its_name_of_today(entry: list[Any]) -> None:
    assert read_entry(Line((1, ""), encode(entry), b"")).name == EMPTY_NAME


@pytest.mark.parametrize(("journal", "state"), [(FAILED, "failed"), (ENDED, "completed")])
@pytest.mark.parametrize("reader", range(3))
def test_an_ended_task_never_looks_open_after_its_import(world: World, journal, state, reader) -> None:
    hosts = start(world, 3, Shop())
    leave(world, journal, journal, journal)
    restart(*hosts)
    assert world.run(hosts[reader].node.task(ID).refresh(), WITHIN_S).state == state
