"""``keeper=False``: no member waits for such a node, and it does not take itself for the mesh."""

from collections import Counter

import pytest

from gossamer import Agent, KeepersUnreachable, Node, NotConfirmed, TaskContext
from gossamer.sim import World

MOMENT_S = 3.0  # less than it takes to notice that a member is silent


@pytest.fixture
def world():
    with World(seed=1) as world:
        yield world


class Office:
    def __init__(self, world, *, keeper):
        self.world = world
        self.paid = Counter()
        (self.desktop,) = world.spawn(names=["desktop"], program=self.program)
        (self.laptop,) = world.spawn(names=["laptop"], keeper=keeper)
        world.run_for(5)

    def program(self, name, **options):
        agent = Agent("office")

        async def transfer(invoice: str) -> None:
            self.paid[invoice] += 1

        @agent.task("pay")
        async def pay(ctx: TaskContext, invoice: str, after: float = 0.0) -> str:
            if after:
                await ctx.sleep(after)
            await ctx.once("transfer", transfer, invoice)
            return invoice

        node = Node(name, **options)
        node.add(agent)
        return node

    def submit(self, machine, invoice, *, after=0.0, is_keyed=True):
        call = machine.node.submit("pay", {"invoice": invoice, "after": after}, key=invoice if is_keyed else None)
        return self.world.run_in(machine, call).id

    def result(self, machine, id, within=MOMENT_S):
        return self.world.run_in(machine, machine.node.task(id).result(), within=within)

    def check_does_not_wait(self, machine, invoice):
        async def work(node):
            await node.space().ready()
            node.counter("sold").increment()
            await node.space().confirm()
            task = await node.submit("pay", {"invoice": invoice}, key=invoice)
            await task.result()
            assert await node.blobs.get(await node.blobs.put(invoice.encode())) == invoice.encode()
            assert (await node.tasks()).is_complete

        self.world.run_in(machine, work(machine.node), within=MOMENT_S)
        assert self.paid[invoice] == 1


@pytest.mark.parametrize("was_keeper", [False, True])
@pytest.mark.parametrize("absence", ["closed", "stopped last"])
def test_the_desktop_never_waits(world, was_keeper, absence):
    office = Office(world, keeper=was_keeper)
    desktop, laptop = office.desktop, office.laptop
    finished = office.submit(laptop, "finished")
    sleeping = office.submit(laptop, "sleeping", after=100)
    photo = world.run_in(laptop, laptop.node.blobs.put(b"photo", copies=1))
    world.run_for(5)
    if was_keeper:
        laptop.kill()
        laptop.restart(keeper=False)
        world.run_for(15)
    if absence == "closed":
        laptop.crash()
    else:
        desktop.stop()
        laptop.stop()
        desktop.restart()
    office.check_does_not_wait(desktop, "at once")
    world.run_for(30)
    office.check_does_not_wait(desktop, "later")
    desktop.crash()
    desktop.restart()
    office.check_does_not_wait(desktop, "after a power cut")
    (script,) = world.spawn(names=["script"], keeper=False)
    office.check_does_not_wait(script, "from a newcomer")
    assert office.result(desktop, finished) == "finished"
    assert office.result(desktop, sleeping, within=100) == "sleeping"
    assert world.run_in(desktop, desktop.node.blobs.get(photo)) == b"photo"


def test_a_keeper_counts_until_it_has_handed_over_what_only_it_has(world):
    office = Office(world, keeper=True)
    desktop, laptop = office.desktop, office.laptop
    desktop.stop()
    id = office.submit(laptop, "rent")
    photo = world.run_in(laptop, laptop.node.blobs.put(b"photo"))
    laptop.stop()
    laptop.restart(keeper=False)
    world.run_for(30)
    desktop.restart()
    world.run_until(lambda: not desktop.inside.spaces.quorum.votes(laptop.node.id), within=30)
    laptop.crash()
    assert office.result(desktop, id, within=60) == "rent"
    assert world.run_in(desktop, desktop.node.blobs.get(photo)) == b"photo"


def test_the_laptop_counts_for_all_and_for_disks_and_is_no_majority(world):
    office = Office(world, keeper=False)
    desktop, laptop = office.desktop, office.laptop
    world.spawn(2, keeper=False)
    desktop.node.counter("sold").increment()
    world.run_in(desktop, desktop.node.space().confirm(disks=4))
    with world.partition([desktop]):
        for machine, options in ((desktop, {"level": "all"}), (desktop, {"disks": 2}), (laptop, {})):
            machine.node.counter("sold").increment()
            with pytest.raises(NotConfirmed):
                world.run_in(machine, machine.node.space().confirm(**options))


@pytest.mark.parametrize("end", ["stop", "crash"])
def test_a_laptop_on_its_own_denies_nothing_and_brings_its_work_back(world, end):
    office = Office(world, keeper=False)
    desktop, laptop = office.desktop, office.laptop
    rent = office.submit(desktop, "rent")
    photo = world.run_in(desktop, desktop.node.blobs.put(b"photo"))
    world.run_for(5)
    getattr(desktop, end)()
    laptop.stop()
    laptop.restart()
    world.run_for(400)
    for call in (laptop.node.task(rent).refresh, lambda: laptop.node.blobs.get(photo)):
        with pytest.raises(KeepersUnreachable):
            world.run_in(laptop, call())
    with pytest.raises(KeepersUnreachable, match="desktop"):
        office.submit(laptop, "rent")
    own = office.submit(laptop, "own", after=60, is_keyed=False)
    scan = world.run_in(laptop, laptop.node.blobs.put(b"scan"))
    desktop.restart()
    world.run_for(20)
    laptop.crash()
    assert office.result(desktop, own, within=120) == "own"
    assert world.run_in(desktop, desktop.node.blobs.get(scan)) == b"scan"
    assert office.paid == {"rent": 1, "own": 1}


def test_a_partial_space_is_not_kept_by_the_laptop(world):
    office = Office(world, keeper=False)
    desktop, laptop = office.desktop, office.laptop
    desktop.node.space("ledger", replicas=2).counter("sold").increment()
    world.run_for(15)
    assert "ledger" not in laptop.inside.spaces.names
    laptop.node.space("ledger")
    world.run_for(5)
    laptop.crash()
    desktop.node.space("ledger").counter("sold").increment()
    world.run_in(desktop, desktop.node.space("ledger").confirm(), within=MOMENT_S)
