"""Members on one machine fail together: copies, ``disks=`` and ``doctor`` count machines, and not processes."""

import asyncio
from collections import Counter

import pytest

from gossamer import Agent, Node, NotConfirmed, SpaceNotReady, TaskContext
from gossamer.mesh.base.machines import machine_from
from gossamer.mesh.core.diagnosis import diagnose
from gossamer.mesh.core.disk_reads import DiskReads
from gossamer.sim import World
from gossamer.transport.system.machine_ids import linux_ids


@pytest.fixture
def world():
    with World(seed=1) as world:
        yield world


def crews(world, sizes, **options):
    """Return the nodes of each machine."""
    return [
        world.spawn(names=[f"{machine}{number}" for number in range(size)], machine=machine, **options)
        for machine, size in zip("abc", sizes, strict=False)
    ]


def till(paid):
    def program(name, **options):
        agent = Agent("till")

        async def transfer(number: int) -> None:
            paid[number] += 1

        @agent.task("pay")
        async def pay(ctx: TaskContext, number: int) -> None:
            await ctx.sleep(60)
            await ctx.once("transfer", transfer, number)

        node = Node(name, **options)
        node.add(agent)
        return node

    return program


def test_the_nodes_of_a_host_share_its_machine_unless_they_name_one(world):
    nodes = {}

    async def main():
        for name, machine in (("one", None), ("two", None), ("racked", "rack-2")):
            nodes[name] = Node(name, secret="the secret of a world", machine=machine)
            await nodes[name].start()
        await asyncio.Event().wait()

    world.host("shared", main)
    (other,) = world.spawn(names=["other"])
    world.run_for(5)
    machines = {member.name: member.machine for member in other.node.members()}
    assert machines["one"] == machines["two"] != machines["other"]
    assert machines["racked"] == "rack-2"


@pytest.mark.parametrize(
    ("options", "error"),
    [
        ({"machine": ""}, ValueError),
        ({"machine": "a\nb"}, ValueError),
        ({"machine": 2}, TypeError),
        ({"keeper": 0}, TypeError),
    ],
)
def test_wrong_arguments_are_refused(options, error):
    with pytest.raises(error, match=next(iter(options))):
        Node(**options)


def test_clones_of_an_image_differ_by_their_hardware_and_not_by_what_is_plugged_in(tmp_path):
    def machine(name, *adapters):
        root = tmp_path / name
        (root / "etc").mkdir(parents=True)
        (root / "etc/machine-id").write_text("0123456789abcdef0123456789abcdef\n")
        for number, (bus, address) in enumerate(adapters):
            adapter = root / "sys/class/net" / f"{bus}{number}"
            (adapter / "device").mkdir(parents=True)
            (adapter / "addr_assign_type").write_text("0\n")
            (adapter / "address").write_text(f"{address}\n")
        return machine_from(linux_ids(root), b"mesh")

    first = machine("first", ("virtio", "52:54:00:00:00:01"))
    assert first == machine("docked", ("usb", "00:e0:4c:00:00:09"), ("virtio", "52:54:00:00:00:01"))
    assert first != machine("clone", ("virtio", "52:54:00:00:00:02"))
    assert first != machine_from(linux_ids(tmp_path / "first"), b"another mesh")
    assert machine_from(linux_ids(tmp_path / "container"), b"mesh") == ""


@pytest.mark.parametrize("begins_alone", [False, True])
def test_the_loss_of_a_machine_with_a_crew_loses_no_blob_and_no_task(world, begins_alone):
    paid = Counter()
    (crew,) = crews(world, [3], program=till(paid))
    join = lambda: [world.spawn(names=[name], program=till(paid))[0] for name in "bc"]  # noqa: E731
    others = [] if begins_alone else join()
    world.run_for(5)
    blobs = [world.run_in(crew[0], crew[0].node.blobs.put(b"photo %d" % number)) for number in range(20)]
    for number in range(10):
        world.run_in(crew[0], crew[0].node.submit("pay", {"number": number}))
    if begins_alone:
        others = join()
        world.run_for(20)
    for node in crew:
        node.crash()
    world.run_until(lambda: len(paid) == 10, within=200)
    for number, blob in enumerate(blobs):
        assert world.run_in(others[0], others[0].node.blobs.get(blob)) == b"photo %d" % number
    assert set(paid.values()) == {1}


@pytest.mark.parametrize("begins_alone", [False, True])
def test_the_loss_of_a_machine_with_a_crew_loses_no_partial_space(world, begins_alone):
    async def write(node, name):
        space = node.space(name, replicas=2)
        await space.ready()
        space.register("price").set(5)
        await space.confirm(disks=1 if begins_alone else 2)

    async def read(node, name):
        space = node.space(name, replicas=2)
        await space.ready()
        return space.register("price").value

    names = [f"shop{number}" for number in range(8)]
    crew = world.spawn(4, machine="a")
    others = [] if begins_alone else world.spawn(1, machine="b")
    world.run_for(5)
    for name in names:
        world.run_in(crew[0], write(crew[0].node, name))
    (survivor,) = others or world.spawn(1, machine="b")
    world.run_for(5)
    for member in crew:
        member.crash()
    world.run_for(30)
    assert [world.run_in(survivor, read(survivor.node, name)) for name in names] == [5] * len(names)


def test_confirm_says_that_a_partial_space_has_too_few_replicas_for_its_disks(world):
    async def write(node):
        space = node.space("shop", replicas=2)
        await space.ready()
        space.register("price").set(5)
        await space.confirm(disks=4, timeout=5)

    writer, *_ = world.spawn(4)
    with pytest.raises(NotConfirmed, match=r"replicas.*disks"):
        world.run_in(writer, write(writer.node))


def test_confirm_counts_each_machine_with_a_disk_once(world):
    crew, (other,) = crews(world, [3, 1])
    world.spawn(names=["display"], data=None)
    world.run_for(5)
    space = crew[0].node.space()
    with world.partition([other]):
        space.counter("sold").increment()
        world.run_in(crew[0], space.confirm(disks=1))
        with pytest.raises(NotConfirmed, match=r"1 of 2 .*machines.*from b0"):
            world.run_in(crew[0], space.confirm(disks=2))
    world.run_in(crew[0], space.confirm(disks=2, timeout=60))
    assert other.node.counter("sold").value == 1
    with pytest.raises(NotConfirmed, match="further machine"):
        world.run_in(crew[0], space.confirm(disks=3))
    with pytest.raises(ValueError, match="disks"):
        world.run_in(crew[0], space.confirm(disks=-1))


@pytest.mark.parametrize(("displays", "replicas"), [(1, None), (12, None), (1, 2)])
def test_ready_waits_for_the_data_of_a_disk(world, displays, replicas):
    (server,) = world.spawn(1)
    server.node.space("prices", replicas=replicas).register("tea").set(5)
    world.run_for(2)
    server.stop()
    *_, script = world.spawn(displays + 1, data=None)
    space = script.node.space("prices")
    with pytest.raises(SpaceNotReady, match="disks=1"):
        world.run_in(script, space.ready(timeout=5, disks=1))

    async def read():
        await space.ready(disks=1)
        return space.register("tea").value

    reading = world.start_in(script, read())
    server.restart()
    world.run_until(reading.done, within=30)
    assert reading.result() == 5


@pytest.mark.parametrize("recovering", range(3))
def test_ready_asks_each_disk_again_after_all_have_failed(world, monkeypatch, recovering):
    recovers_at = world.now + 20

    async def never_answer(self, request):
        await asyncio.Event().wait()

    async def answer_later(self, request):
        return [] if world.now > recovers_at else await never_answer(self, request)

    for number in range(3):
        monkeypatch.setattr(DiskReads, "_on_heads", answer_later if number == recovering else never_answer)
        world.spawn(1)
    (script,) = world.spawn(1, data=None)
    world.run_in(script, script.node.space().ready(timeout=40, disks=1))
    assert world.now > recovers_at


@pytest.mark.parametrize("level", ["one", "quorum"])
def test_scripts_that_may_not_be_alone_do_not_confirm_each_other(world, level):
    (server,) = world.spawn(1)
    script, _ = world.spawn(2, data=None, alone=False)
    world.run_for(5)
    server.crash()
    script.node.counter("runs").increment()
    with pytest.raises(NotConfirmed):
        world.run_in(script, script.node.space().confirm(level))
    server.restart()
    world.run_in(script, script.node.space().confirm(level, timeout=60))


@pytest.mark.parametrize(
    ("sizes", "voters", "expected"),
    [
        ([3], ["a0", "a1", "a2"], []),
        ([2, 2], [], []),
        ([3, 1, 1], ["a0", "b0", "c0"], ["members"]),
        ([2, 2, 1], ["a0", "a1", "b0"], ["voters"]),
    ],
)
def test_doctor_names_one_of_several_machines_that_has_a_majority(world, sizes, voters, expected):
    node = crews(world, sizes)[0][0].node
    world.run_for(5)
    members = [member.as_dict() for member in node.members()]
    rows = [member | {"problem": "", "lag": 0, "role": "voter"} for member in members if member["name"] in voters]
    group = {"voters": rows, "has_quorum": False}
    findings = diagnose({"id": str(node.id)}, members, node.explain(), [group] if voters else [])
    texts = [finding.text for finding in findings if finding.text.startswith("one machine, with a0, a1")]
    assert [text.partition("majority of the ")[2].partition(",")[0] for text in texts] == expected
