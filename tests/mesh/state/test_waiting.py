"""What waits on the loop: flush, confirm, watch, and transactions that must not wait."""

from __future__ import annotations

import asyncio
import gc
from collections.abc import Coroutine
from typing import Any

import pytest

from gossamer.mesh.base.errors import Closed, NotConfirmed, SpaceReadOnly, TransactionSpansAwait
from gossamer.mesh.base.wire import encode
from gossamer.mesh.protocol.facts import LogForked
from gossamer.mesh.state.replica.model.fork_proof import Proof
from gossamer.mesh.state.replica.repair import forced_compaction
from gossamer.transport.frame import GENESIS, parse
from gossamer.transport.tasks import start_later
from tests import inside
from tests.mesh.state.harness import Peer, Table, forged, frames_of, slot_of


def run(table: Table, task: Coroutine[Any, Any, Any], within: float = 10.0) -> Any:
    """Run a coroutine on a real loop, and the virtual world whenever the loop is idle."""

    async def both() -> Any:
        running = asyncio.ensure_future(task)
        for _ in range(int(within * 100)):
            for _ in range(5):
                await asyncio.sleep(0)
            if running.done():
                return running.result()
            table.env.run_for(0.01)
        running.cancel()
        raise AssertionError("it did not end")

    return asyncio.run(both())


def trio(**config: Any) -> tuple[Table, Peer, Peer, Peer]:
    table = Table()
    a, b, c = (Peer(table, name, **config) for name in "abc")
    table.link_all()
    return table, a, b, c


def test_flush_returns_when_it_is_on_disk() -> None:
    table, a, _, _ = trio()
    table.env.run_for(0.01)  # who counts is on disk too
    before = a.disk.commits
    a.space().counter("n").increment()
    assert a.disk.commits == before
    run(table, a.space().flush())
    assert a.disk.commits == before + 1
    run(table, a.space().flush())  # nothing to do


def test_flush_raises_when_the_writes_were_lost_and_while_the_disk_refuses() -> None:
    table, a, _, _ = trio()
    a.disk.full = True
    a.space().counter("n").increment()
    for _ in range(2):
        with pytest.raises(SpaceReadOnly, match="operations 1 to 1 were undone"):
            run(table, a.space().flush())


def test_confirm_counts_disks() -> None:
    table, a, b, c = trio()
    a.space().counter("n").increment()
    for level in ("one", "quorum", "all"):
        run(table, a.space().confirm(level, timeout=1.0))
    assert b.disk.commits >= 1
    assert c.disk.commits >= 1
    with pytest.raises(ValueError, match="not 'most'"):
        run(table, a.space().confirm("most"))


def test_confirm_names_who_has_it() -> None:
    table, a, b, c = trio()
    table.isolate(c)
    a.space().counter("n").increment()
    run(table, a.space().confirm("quorum", timeout=1.0))
    with pytest.raises(NotConfirmed, match="2 of 3") as missing:
        run(table, a.space().confirm("all", timeout=1.0))
    assert missing.value.having == (a.id, b.id)
    assert missing.value.missing == (c.id,)
    table.isolate(b)
    a.space().counter("n").increment()
    with pytest.raises(NotConfirmed, match=r"1 of 2 .*members.*no answer"):
        run(table, a.space().confirm("one", timeout=1.0))


def test_a_lone_node_is_told_that_it_has_nobody_to_confirm() -> None:
    table = Table()
    a = Peer(table, "a")
    a.space().counter("n").increment()
    with pytest.raises(NotConfirmed, match=r"1 of 2 .*members.*other member yet"):
        run(table, a.space().confirm("one", timeout=1.0))


def test_who_has_no_link_is_asked_through_others_and_again_when_a_question_is_lost() -> None:
    table, a, _, c = trio()
    table.cut |= {(a.id, c.id), (c.id, a.id)}
    a.spaces.linked(c.id, False)
    a.space().counter("n").increment()
    table.env.run_for(0.1)  # the bench does not relay frames
    (raw,) = a.spaces.logs.frames_after(slot_of(a), 0, 1 << 20) or []
    c.receive(a.id, raw)
    run(table, a.space().confirm("one", timeout=1.0))
    assert table.relayed == 0, "who has links enough asks no others"
    run(table, a.space().confirm("all", timeout=1.0))
    assert table.relayed == 2
    a.space().counter("n").increment()
    table.env.run_for(0.1)
    _, raw = a.spaces.logs.frames_after(slot_of(a), 0, 1 << 20) or []
    c.receive(a.id, raw)
    table.relay_loss = 2
    run(table, a.space().confirm("all", timeout=5.0))
    assert not inside.confirms(a.spaces.confirmations) and not inside.asks(c.spaces.confirmations)


def test_a_disk_that_refuses_confirms_nothing() -> None:
    table, a, b, c = trio()
    b.disk.full = c.disk.full = True
    a.space().counter("n").increment()
    with pytest.raises(NotConfirmed):
        run(table, a.space().confirm("one", timeout=1.0))
    assert b.space().value == {"n": 1}  # read there, not yet durable there
    b.disk.full = False
    run(table, a.space().confirm("one", timeout=60.0), within=60.0)


def test_down_members_count_and_those_that_left_do_not() -> None:
    table, a, b, c = trio()
    table.isolate(c)
    a.spaces.members([(b.id, "alive", True, 0), (c.id, "down", True, 0)])
    a.space().counter("n").increment()
    with pytest.raises(NotConfirmed):
        run(table, a.space().confirm("all", timeout=1.0))
    a.spaces.members([(b.id, "alive", True, 0), (c.id, "left", True, 0)])
    run(table, a.space().confirm("all", timeout=1.0))


def test_alone_a_quorum_is_this_node() -> None:
    table = Table()
    a = Peer(table, "a")
    a.space().counter("n").increment()
    run(table, a.space().confirm("quorum", timeout=1.0))
    with pytest.raises(NotConfirmed):
        run(table, a.space().confirm("one", timeout=1.0))


# -- watch -----------------------------------------------------------------------------------------------------------


def test_a_watch_sees_local_and_remote_changes_in_order() -> None:
    table, a, b, _ = trio()

    async def story() -> list[tuple[str, object, bool]]:
        watch = a.space().watch()
        a.space().counter("n").increment()
        b.space().register("r").set("x")
        found = [await anext(watch) for _ in range(2)]
        await watch.aclose()
        assert [event async for event in watch] == []
        return [(event.key, event.value, event.local) for event in found]

    assert run(table, story()) == [("n", 1, True), ("r", "x", False)]
    assert not inside.replicas(a.spaces)["main"].watches


def test_a_watch_of_one_key_sees_no_other() -> None:
    table, a, _, _ = trio()

    async def story() -> list[object]:
        watch = a.space().watch("n")
        a.space().counter("m").increment()
        a.space().counter("n").increment()
        return [(await anext(watch)).value]

    assert run(table, story()) == [1]


def test_a_watch_that_is_no_longer_read_is_forgotten_and_costs_nothing() -> None:
    """Each ``gossamer watch`` that was ended left one behind, which every later write had to feed."""
    _, a, _, _ = trio()
    space = a.space()

    async def story() -> None:
        for number in range(3):
            asyncio.get_running_loop().call_soon(space.counter("n").increment)
            async for event in space.watch("n"):
                assert event.value == number + 1
                break

    asyncio.run(story())
    gc.collect()
    assert not inside.replica(space).watches


def test_a_watch_in_a_task_that_nobody_keeps_goes_on() -> None:
    """The loop holds its tasks weakly: what they wait for has to hold them."""
    _, a, _, _ = trio()
    seen: list[object] = []

    async def look() -> None:
        async for event in a.space().watch():
            seen.append(event.value)

    async def story() -> None:
        asyncio.get_running_loop().create_task(look())
        for number in range(3):
            await asyncio.sleep(0)
            await asyncio.sleep(0)
            gc.collect()
            a.space().register("r").set(number)
        await asyncio.sleep(0)
        await asyncio.sleep(0)

    asyncio.run(story())
    assert seen == [0, 1, 2]


def test_a_slow_watcher_loses_intermediate_values_never_the_last_and_is_told_how_many() -> None:
    table, a, _, _ = trio(watch_events_max=8)

    async def story() -> None:
        watch = a.space().watch()
        for number in range(100):
            a.space().register("r").set(number)
            a.space().counter(str(number % 5)).increment()
        watch.end()
        last = {event.key: event.value async for event in watch}
        assert last == a.space().value
        assert watch.coalesced == 200 - 6

    run(table, story())


def test_a_remote_watcher_receives_or_counts_each_event_of_a_local_one() -> None:
    table, a, b, _ = trio()
    local = a.space().watch("order")
    remote = b.space().watch("order")
    order = a.space().map("order")
    for state in ("paid", "packed", "sent"):
        a.space().counter("unwatched").increment()
        with a.space().transaction():
            order["state"] = "never visible"
            order["state"] = state
            order[state] = True
    table.env.run_for(0.1)
    assert (len(local.take_all()), local.coalesced) == (6, 0)
    assert (len(remote.take_all()), remote.coalesced) == (4, 2)


def test_watchers_learn_what_was_taken_back() -> None:
    table, a, _, _ = trio()

    async def story() -> list[tuple[object, bool]]:
        watch = a.space().watch()
        a.space().counter("n").increment()
        first = await anext(watch)
        a.disk.full = True
        a.space().counter("n").increment()
        return [(event.value, event.present) for event in (first, await anext(watch), await anext(watch))]

    async def seen() -> list[tuple[object, bool]]:
        return await story()

    values = run(table, seen())
    assert values[0] == (1, True)
    assert values[-1] in [(1, True), (None, False)]
    assert a.space().counter("n").value in (0, 1)


# -- transactions ----------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("awaits_inside", [True, False])
def test_the_transaction_of_another_task_does_not_nest(awaits_inside: bool) -> None:
    table, a, b, _ = trio()
    space = a.space()

    async def other() -> None:
        with space.transaction():
            space.counter("other").increment()

    async def story() -> None:
        with space.transaction():
            space.counter("outer").increment()
            with space.transaction():
                space.counter("inner").increment()
                if awaits_inside:
                    await start_later(other(), "other")  # an eager task would run as a part of this block
            if not awaits_inside:
                await start_later(other(), "other")

    with pytest.raises(TransactionSpansAwait):
        asyncio.run(story())
    table.env.run_for(0.1)
    assert space.value == b.space().value == {"other": 1}


def test_a_transaction_that_spans_an_await_keeps_nothing_and_says_so() -> None:
    table, a, b, _ = trio()

    async def story() -> None:
        with a.space().transaction():
            a.space().counter("n").increment()
            for _ in range(20):
                await asyncio.sleep(0)

    async def both() -> None:
        running = asyncio.ensure_future(story())
        for _ in range(5):
            await asyncio.sleep(0)
        b.space().counter("m").increment()
        table.env.run_for(0.1)  # a frame arrives, and waits for the end of the transaction
        assert a.space().counter("m").value == 0
        await running

    with pytest.raises(TransactionSpansAwait, match="undone"):
        asyncio.run(both())
    table.env.run_for(0.1)
    assert a.space().value == b.space().value == {"m": 1}


@pytest.mark.parametrize("what", ["snapshot", "proof"])
def test_what_waits_for_the_end_of_a_transaction_does_not_keep_the_loop_busy(what: str) -> None:
    """It was put off to the next turn, again and again, at 100 % of a processor."""
    table = Table()
    table.pushes = False
    a, b, c = (Peer(table, name) for name in "abc")
    (frame,) = frames_of(c, 1)
    b.receive(c.id, frame)
    table.env.run_for(0.1)
    transaction = a.space().transaction()
    transaction.__enter__()
    if what == "snapshot":
        b.decide(forced_compaction.on_former_secret)  # it compacts its space, and has no frames to serve any more
        table.serve(b, a.id, slot_of(c), 0)
    else:
        proof = Proof.of(parse(frame), parse(forged(c, 1, GENESIS, 50)))
        assert proof is not None
        a.receive(b.id, encode(proof.message))
    heap = table.env.world.heap
    turns = 0
    while heap and heap[0][0] <= table.env.mono() and turns < 100:
        table.env.turn()
        turns += 1
    assert turns < 100
    assert not a.space().value and not a.told(LogForked)
    with pytest.raises(TransactionSpansAwait):
        transaction.__exit__(None, None, None)
    assert a.space().value == {"n": 1} if what == "snapshot" else a.told(LogForked)


def test_a_disk_that_fails_meanwhile_waits_for_the_end_of_the_transaction() -> None:
    table, a, _, _ = trio()
    a.disk.full = True
    a.space().counter("before").increment()
    with pytest.raises(TransactionSpansAwait), a.space().transaction():
        a.space().counter("n").increment()
        table.env.run_for(0.1)
        assert a.space().value == {"before": 1, "n": 1}
    assert a.space().value == {}


def test_closing_makes_all_durable_and_ends_watchers() -> None:
    table, a, _, _ = trio()

    async def story() -> list[str]:
        watch = a.space().watch()
        a.space().counter("n").increment()
        await a.spaces.close()
        return [event.key async for event in watch]

    assert run(table, story()) == ["n"]
    with pytest.raises(Closed, match="not running"):
        a.space().counter("n").increment()
    with pytest.raises(Closed, match="not running"):
        a.space().watch()  # it would wait for ever
    with pytest.raises(Closed, match="not running"):
        run(table, a.space().flush())
    a.crash()
    assert Peer(table, "a", disk=a.disk).space().value == {"n": 1}


def test_a_node_that_ended_leaves_no_timer_behind() -> None:
    """One whose disk refused while a hole in it waited to be bridged went on looking four times a second, for ever."""
    table = Table()
    a = Peer(table, "a")
    a.space().counter("n").increment()
    table.env.run_for(1.0)
    a.disk.full = True
    a.decide(forced_compaction.on_damage)
    a.space().counter("n").increment()
    table.env.run_for(0.1)
    asyncio.run(a.spaces.close())
    table.env.run_for(20.0)
    assert not [timer for _, _, timer in table.env.world.heap if timer.callback is not None]
