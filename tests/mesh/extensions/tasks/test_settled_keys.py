"""A key or a schedule runs its ``once`` one time, also if it is submitted again while members are apart."""

from __future__ import annotations

import asyncio
from collections import Counter
from contextlib import suppress
from random import Random
from typing import Any

import pytest

from gossamer import Agent, MeshError, Node, NodeConfig, StateConfig, TaskContext
from gossamer.mesh.core.diagnosis import diagnose
from gossamer.mesh.extensions.records.keeper import CopyRepair, Keeper
from gossamer.mesh.extensions.records.wire import Find
from gossamer.sim import SimNode, World
from gossamer.sim.convergence import everybody_sees_everybody
from tests.mesh.extensions.tasks.support import SECRET, Shop, events_named, start, submit


class Site:
    """Nodes that repeat all orders at each start, and have a schedule. ``paid`` counts the calls of each ``once``."""

    def __init__(self, world: World, rng: Random, size: int, *, alone: bool) -> None:
        self.world = world
        self.rng = rng
        self.paid = Counter[str]()
        self.orders = 0
        self.nodes = world.spawn(size, program=self.program, alone=alone)
        world.run_until(everybody_sees_everybody)

    def program(self, name: str, **options: Any) -> Node:
        node = Node(name, secret=SECRET, **options)
        agent = Agent("till")

        async def charge(what: str) -> None:
            self.paid[what] += 1

        @agent.task("pay")
        async def pay(ctx: TaskContext, order: int) -> None:
            await ctx.sleep(order % 4 * 3)
            await ctx.once("charge", charge, f"order {order}")

        @agent.task("delegate")
        async def delegate(ctx: TaskContext, order: int) -> None:
            child = await ctx.submit("pay", {"order": order})
            await child

        @agent.task("rent", cron="* * * * *")
        async def rent(ctx: TaskContext) -> None:
            await ctx.once("charge", charge, f"rent {ctx.id}")

        node.add(agent)
        return node

    def order(self, host: SimNode, new: int = 2) -> None:
        """Submit all orders so far, and ``new`` more."""
        self.orders += new

        async def try_to_submit(order: int) -> None:
            with suppress(MeshError, TimeoutError):
                await host.node.submit("pay" if order % 5 else "delegate", {"order": order}, key=str(order))

        async def submit_all() -> None:
            await asyncio.gather(*map(try_to_submit, range(self.orders)))

        self.world.start_in(host, submit_all())

    def shuffled(self) -> list[SimNode]:
        return self.rng.sample(self.nodes, len(self.nodes))

    def cut(self, seconds: float) -> None:
        hosts = self.shuffled()
        # The cut may fall between the search for a key and the creation of its task.
        self.order(hosts[0])
        self.world.run_for(self.rng.uniform(0.0, 0.02))
        with self.world.partition(hosts[: self.rng.randrange(1, len(hosts))]):
            for host in (hosts[-1], hosts[0], hosts[-1]):
                self.order(host)
                self.world.run_for(seconds / 3)

    def power_cut(self, seconds: float) -> None:
        for host in self.nodes:
            host.crash()
        self.boot(seconds)

    def stop_in_turn(self, seconds: float) -> None:
        for host in self.shuffled():
            self.order(host)
            self.world.run_for(self.rng.uniform(1.0, 12.0))
            host.stop()
        self.boot(seconds)

    def stop_together(self, seconds: float) -> None:
        stops = []
        spread_s = self.rng.choice([0.0, 0.005, 0.05])
        for host in self.shuffled():
            stops.append(host.begin_stop())
            self.world.run_for(self.rng.uniform(0.0, spread_s))
        self.world.run_until(lambda: all(stop.done() for stop in stops), within=120.0)
        self.boot(seconds)

    def boot(self, seconds: float) -> None:
        """After a night, start the nodes one by one. The last one starts ``seconds`` after the first."""
        self.world.run_for(8 * 3600.0)
        first, *others = self.shuffled()
        first.restart()
        self.order(first)
        for host in others:
            self.world.run_for(seconds / len(others))
            host.restart()
            self.order(host)


FAULTS = [Site.cut, Site.power_cut, Site.stop_in_turn, Site.stop_together]


def check_each_once_runs_once(seed: int, fault, size: int, seconds: float, *, alone: bool) -> None:
    with World(seed=seed) as world:
        site = Site(world, Random(seed), size, alone=alone)
        site.order(site.nodes[0], new=8)
        world.run_for(12.0)
        fault(site, seconds)
        world.run_until(everybody_sees_everybody, within=120.0)
        site.order(site.nodes[0], new=0)
        orders = {f"order {order}" for order in range(site.orders)}
        world.run_until(lambda: orders <= site.paid.keys(), within=120.0)

        def unfinished() -> list:
            tasks = world.run(site.nodes[0].node.tasks())
            return [task for task in tasks if task.state not in ("completed", "canceled")]

        for _ in range(12):
            if unfinished():
                world.run_for(7.0)
        assert [what for what, calls in site.paid.items() if calls > 1] == []
        assert not unfinished()
        assert seconds < 90.0 or site.paid.keys() - orders


@pytest.mark.parametrize(("fault", "size"), [(Site.cut, 3), (Site.power_cut, 5), (Site.stop_together, 4)])
def test_no_once_runs_twice_in_a_short_absence(fault, size: int) -> None:
    check_each_once_runs_once(8, fault, size, seconds=60.0, alone=True)


@pytest.mark.soak
@pytest.mark.parametrize("fault", FAULTS)
@pytest.mark.parametrize("seed", range(12))
def test_no_once_runs_twice_while_members_are_apart(seed: int, fault) -> None:
    seconds = [90.0, 420.0, 240.0, 12.0][seed % 4]
    check_each_once_runs_once(seed, fault, size=[2, 3, 4, 5, 7][seed % 5], seconds=seconds, alone=seed % 3 > 0)


@pytest.mark.parametrize(("size", "closed"), [(3, 1), (5, 2)])
def test_closed_laptops_do_not_delay_a_majority(world: World, size: int, closed: int) -> None:
    nodes = start(world, size, Shop())
    with world.partition(nodes[:closed]):
        world.run_for(10.0)
        for key in "abcdef":
            assert world.run(submit(world, nodes[-1], key=key).result(), 1.0) == "pay"


def findings(host: SimNode) -> list[str]:
    """What ``gossamer doctor`` says of the quorum of tasks."""
    found = diagnose({"id": str(host.node.id)}, [], host.node.explain())
    return [f"{finding.text}: {finding.remedy}" for finding in found if "`once`" in finding.text]


@pytest.mark.parametrize("end", ["return", "retire"])
def test_one_of_two_waits_through_restarts_and_says_why(end: str) -> None:
    with World(seed=1, skip_idle=True) as world:
        server, laptop = start(world, 2, shop := Shop())
        assert findings(server) == []
        laptop.crash()
        world.run_for(10.0)
        task = submit(world, server, key="k", steps=1)
        world.run_for(600.0)
        server.stop()
        server.restart()
        world.run_for(600.0)
        task = server.node.task(task.id)
        world.run(task.refresh())
        assert shop.ran == {"step 0": 1}
        for text in (task.reason, *findings(server)):
            assert laptop.name in text and "gossamer retire" in text and "--no-keeper" in text
        assert len(findings(server)) == 1

        laptop.restart() if end == "return" else server.node.retire(laptop.name)
        assert world.run(task.result(), 45.0) == "pay"
        assert findings(server) == []


@pytest.mark.parametrize("how", ["stop", "kill"])
def test_one_of_two_continues_if_it_saw_the_other_stop(world: World, how: str) -> None:
    server, other = start(world, 2, Shop())
    world.run_for(5.0)
    getattr(other, how)()
    world.run_for(5.0)
    assert world.run(submit(world, server, key="k").result(), 15.0) == "pay"
    assert findings(server) == []


def short_leases(world: World, count: int, shop: Shop) -> list[SimNode]:
    def program(name: str, **options: Any) -> Node:
        node = Node(name, secret=SECRET, **options)
        shop(node.add(Agent("worker")))
        return node

    nodes = world.spawn(count, program=program, config=NodeConfig(state=StateConfig(lease_s=5.0)))
    world.run_until(everybody_sees_everybody)
    return nodes


def test_the_last_member_to_stop_is_awaited_beyond_its_lease(world: World) -> None:
    first, last = short_leases(world, 2, shop := Shop())
    world.spawn(1, secret=SECRET, data=None)  # it reports that the last one has left
    world.run_for(3.0)
    first.stop()
    world.run(submit(world, last, key="k").result())
    last.stop()
    first.restart()
    world.run_for(90.0)
    task = submit(world, first, key="k")
    world.run_for(30.0)
    assert shop.ran["pay"] == 1 and last.name in findings(first)[0]
    last.restart()
    assert world.run(task.result(), 30.0) == "pay" and shop.ran["pay"] == 1


def test_members_that_return_give_no_quorum_to_one_that_had_crashed(world: World) -> None:
    *stayed, crashed, one, other = start(world, 5, shop := Shop())
    world.run(submit(world, crashed, key="earlier").result())
    one.stop()
    other.stop()
    world.run_for(5.0)
    crashed.crash()
    world.run_for(20.0)
    world.run(submit(world, stayed[0], key="k").result(), 30.0)
    with world.partition(stayed):
        for host in (crashed, one, other):
            host.restart()
        world.run_for(30.0)
        task = submit(world, crashed, key="k")
        world.run_for(30.0)
        assert shop.ran["pay"] == 2
    assert world.run(task.result(), 60.0) == "pay" and shop.ran["pay"] == 2


def test_two_of_three_continue_through_restarts_while_the_third_is_lost(world: World) -> None:
    *nodes, lost = start(world, 3, Shop())
    world.run(submit(world, lost, key="earlier").result())
    lost.crash()
    world.run_for(30.0)
    for host in nodes:
        host.stop()
        host.restart()
        world.run_for(15.0)
        assert world.run(submit(world, host, key=host.name).result(), 30.0) == "pay"


def test_scripts_with_a_directory_that_have_overlapped_delay_no_key(world: World) -> None:
    _, script, other_script = start(world, 3, Shop(), workers=["n1"])
    script.stop()
    other_script.stop()
    script.restart()
    world.run_for(3.0)
    assert world.run(submit(world, script, key="k").result(), 30.0) == "pay"


def test_a_node_that_is_never_alone_remembers_members_beyond_their_lease(world: World) -> None:
    nodes = world.spawn(4, alone=False, config=NodeConfig(state=StateConfig(lease_s=5.0)))
    world.run_until(everybody_sees_everybody)
    world.run_for(2.0)
    for node in nodes:
        node.crash()
    server, other = nodes[:2]
    server.restart()
    world.run_for(30.0)
    other.restart()
    world.run_for(15.0)
    shop = Shop()
    shop(server.node.add(Agent("worker")))
    task = submit(world, server, key="k")
    world.run_for(15.0)
    assert not shop.ran
    nodes[2].restart()
    assert world.run(task.result(), 30.0) == "pay"


def test_a_new_node_that_is_never_alone_runs_no_once_before_it_meets_its_mesh(world: World) -> None:
    (first,) = world.spawn(1, alone=False)
    shop = Shop()
    shop(first.node.add(Agent("worker")))
    task = submit(world, first, key="k")
    world.run_for(30.0)
    assert not shop.ran
    world.spawn(1)
    assert world.run(task.result(), 30.0) == "pay"


def test_a_duplicate_with_other_arguments_does_not_get_the_result_of_the_winner(world: World) -> None:
    a, b, _ = nodes = start(world, 3, shop := Shop())
    reported = events_named(nodes, "task.duplicated")
    with world.partition([a]):
        world.run_for(10.0)
        loser = submit(world, a, key="k", steps=1)
        assert world.run(submit(world, b, key="k").result()) == "pay"
    with pytest.raises(MeshError, match="submitted twice"):
        world.run(loser.result(), 60.0)
    assert shop.ran["pay"] == 1 and reported


def test_a_healthy_mesh_searches_for_a_key_once(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    nodes = start(world, 5, Shop())
    searches = Counter[str]()
    ask = Keeper.ask

    async def count(keeper: Keeper, questions: list, asker):
        searches.update(question.id for question in questions if isinstance(question, Find))
        return await ask(keeper, questions, asker)

    monkeypatch.setattr(Keeper, "ask", count)
    for key in "abcdefgh":
        task = submit(world, nodes[0], key=key)
        assert world.run(task.result()) == "pay"
        assert searches[task.id] == len(nodes)


@pytest.mark.parametrize(("end", "has_newcomer"), [("return", False), ("return", True), ("retire", True)])
def test_keys_are_accepted_before_the_last_member_to_stop_returns(world: World, end: str, has_newcomer: bool) -> None:
    first, last = start(world, 2, shop := Shop())
    first.stop()
    world.run(submit(world, last, key="paid").result())
    last.stop()
    first.restart()
    if has_newcomer:
        # It makes a majority with the first, and knows nothing of the stops.
        world.spawn(1, secret=SECRET)
    world.run_for(3.0)
    new = submit(world, first, key="new", steps=1)
    repeated = submit(world, first, key="paid")
    world.run_for(330.0)
    assert shop.ran == {"pay": 1, "step 0": 1}
    world.run(new.refresh())
    assert f"in use on {last.name}." in new.reason

    if end == "return":
        last.restart()
    else:
        first.node.retire(last.name)
    assert [world.run(task.result(), 30.0) for task in (repeated, new)] == ["pay", "pay"]
    assert shop.ran["pay"] == (2 if end == "return" else 3)


def test_a_key_waits_for_the_answer_of_the_last_member_to_stop(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    *others, last = start(world, 3, shop := Shop())
    for node in others:
        node.stop()
    world.run(submit(world, last, key="paid").result())
    last.stop()
    for node in others:
        node.restart()
    world.run_for(3.0)
    repeated = submit(world, others[0], key="paid")
    load = Keeper.load

    async def load_slowly(keeper: Keeper, repair: CopyRepair) -> None:
        await asyncio.sleep(20.0)
        await load(keeper, repair)

    monkeypatch.setattr(Keeper, "load", load_slowly)
    last.restart()
    assert world.run(repeated.result(), 60.0) == "pay"
    assert shop.ran["pay"] == 1


@pytest.mark.parametrize("restarts_again", [False, True])
@pytest.mark.parametrize("is_private", [False, True])
def test_a_key_waits_for_the_last_keeper_although_a_bystander_saw_it_leave(
    is_private: bool, restarts_again: bool
) -> None:
    paid = list[str]()

    async def charge() -> None:
        paid.append("x")

    async def add_agent(node: Node) -> None:
        agent = Agent("till", namespace="hr", private=is_private)

        @agent.task("pay")
        async def pay(ctx: TaskContext) -> None:
            await ctx.once("charge", charge)

        node.add(agent)

    async def order(node: Node) -> Any:
        await add_agent(node)
        return await node.submit("pay", key="x", namespace="hr")

    with World(seed=1, invited=is_private) as world:
        first, last = world.spawn(2)
        (bystander,) = world.spawn(1) if is_private else world.spawn(1, data=None)
        world.run_for(3)
        if is_private:
            for insider in (first, last):
                world.grant(insider.name, "namespace", "hr", at=bystander)
            world.make_private("hr", at=bystander)
            world.run_for(3)
        world.run_in(first, add_agent(first.node))
        world.run_for(3)
        first.stop()
        task = world.run_in(last, order(last.node))
        world.run_in(last, task.result())
        last.stop()
        first.restart()
        world.run_for(12)
        if restarts_again:
            bystander.stop()
            first.stop()
            first.restart()
        task = world.run_in(first, order(first.node))
        world.run_for(20)
        assert paid == ["x"]
        assert not world.run_in(first, first.node.tasks(namespace="hr")).is_complete
        last.restart()
        world.run_in(first, task.result())
        assert paid == ["x"]


@pytest.mark.parametrize("has_met_again", [False, True])
def test_a_node_that_stopped_before_its_first_task_knows_who_stopped_last(world: World, has_met_again: bool) -> None:
    shop = Shop()
    first, last = start(world, 2, shop, workers=())
    first.stop()
    if has_met_again:
        first.restart()
        world.run_for(3.0)
        last.stop()
        first.stop()
    else:
        shop(last.node.add(Agent("worker")))
        world.run(submit(world, last, key="k").result())
        last.stop()
    first.restart()
    shop(first.node.add(Agent("worker")))
    task = submit(world, first, key="k")
    world.run_for(30.0 if has_met_again else 330.0)
    assert shop.ran["pay"] == 1
    last.restart()
    shop(last.node.add(Agent("worker")))
    assert world.run(task.result(), 30.0) == "pay"
    assert shop.ran["pay"] == 1
