"""What waits after a restore, what a copy can do, and two processes with one key."""

import pytest

from gossamer import ConsensusRefused, MemoryRegistry, NoQuorum, QuotaExceeded
from gossamer.mesh.extensions.records.extension import RecordsExtension
from gossamer.sim import World
from tests.mesh.extensions.backup.restored.shop import Shop, back_up, waits


@pytest.fixture
def world():
    with World(1) as world:
        yield world


def lose_all(shop, after=15):
    shop.world.run_for(1)
    backups = [back_up(member) for member in shop.members]
    shop.world.run_for(after)
    for member in shop.members:
        member.crash()
    return backups


def alive(member):
    return sum(other.state == "alive" for other in member.node.members())


@pytest.mark.parametrize("size", [1, 3])
def test_tasks_are_held_over_restarts_and_beside_new_members_until_a_person_decides(world, size, caplog):
    shop = Shop(world, size)
    first = shop.members[0]
    basket, order, approval = shop.submit(first, "basket"), shop.submit(first, after=5), shop.submit(first, "approval")
    first, *_ = [shop.restore(backup) for backup in lose_all(shop)]
    shop.effects.clear()
    (new,) = world.spawn(program=shop.program)
    world.run_for(8)
    world.run_in(new, shop.task(new, approval).answer("yes"))
    first.stop()
    first.restart()
    world.run_for(15)
    assert "open tasks (4)" in waits(first) and "open tasks (4)" in caplog.text
    assert "--accept" in shop.task(new, basket).reason
    assert {task.state for task in world.run_in(new, new.node.tasks())} == {"pending"}

    world.run_in(new, shop.task(new, order).cancel())
    world.run_for(3)
    assert shop.task(new, order).state == "canceled" and not shop.effects

    for id in (basket, approval):
        task = shop.task(new, id)
        world.run_in(new, task.resolve(accept=True))
        result = world.run_in(new, task.result(), within=20)
    assert result == "yes" and not waits(first)


@pytest.mark.parametrize("way_out", ["return", "retire"])
def test_a_member_that_alone_knows_what_happened_is_waited_for(world, way_out):
    shop = Shop(world, 3)
    lost, witness, behind = shop.members
    world.run(lost.node.voters.found("n1", "n2", "n3"))
    lost.node.bounded_counter("stock").increment(10)
    lost.node.namespace("default").quota("calls").grant(10)
    order = shop.submit(lost, after=3)
    world.run_for(1)
    backup = back_up(lost)
    behind.kill()
    lost.node.bounded_counter("stock").decrement(7)
    world.run_in(lost, lost.node.namespace("default").quota("calls").take(7))
    version = world.run_in(lost, lost.node.kv("shop").put("price", 11))
    world.run_for(10)
    lost.crash()
    witness.crash()
    behind.restart()
    restored = shop.restore(backup)
    world.run_for(70)

    node = restored.node
    quota = node.namespace("default").quota("calls")
    assert node.bounded_counter("stock").rights == 0 and shop.effects[order] == 1
    assert "--accept" in shop.task(behind, order).reason and "with n2" in waits(restored)
    with pytest.raises(QuotaExceeded, match="restored"):
        world.run_in(restored, quota.take())
    with pytest.raises(NoQuorum, match="restored"):
        world.run_in(restored, node.kv("shop").get("price"))

    if way_out == "return":
        witness.restart()
    else:
        node.retire("n2")
        world.run_in(restored, node.voters.recover())
    world.run_for(20)
    left, charges = (3, 1) if way_out == "return" else (10, 2)
    assert not waits(restored) and shop.task(restored, order).state == "completed"
    assert (node.bounded_counter("stock").rights, quota.limit, shop.effects[order]) == (left, left, charges)
    world.run_in(restored, quota.take(left))
    assert world.run_in(restored, node.kv("shop").put("price", 12)) > version


def test_a_worker_that_has_outlived_the_only_disk_waits_too(world):
    shop = Shop(world, 0)
    shop.members = world.spawn(1)
    (worker,) = world.spawn(program=shop.program, data=None)
    order = shop.submit(worker, after=10)
    shop.restore(*lose_all(shop, after=0))
    world.run_for(20)
    assert not shop.effects
    task = shop.task(worker, order)
    world.run_in(worker, task.resolve(accept=True))
    world.run_in(worker, task.result(), within=30)
    assert shop.effects[order] == 1


def test_tokens_rise_with_quick_restores_of_a_backup_of_a_restored_voter(world):
    shop = Shop(world, 1)
    (member,) = shop.members
    world.run(member.node.voters.found("n1"))
    versions = []
    for number in range(5):
        if number < 2:
            backup = back_up(member)
        versions.append(world.run_in(member, member.node.kv("shop").put("price", 1)))
        member.kill()
        member = shop.restore(backup, discovery=False)
        world.run_in(member, member.node.kv("shop").get("price"))
    assert versions == sorted(set(versions))


def test_a_schedule_continues_without_repeating_a_run(world):
    shop = Shop(world, 1, cron="* * * * *")
    shop.restore(*lose_all(shop, after=80))
    world.run_for(50)
    assert list(shop.effects.values()) == [1, 1]


def test_writes_on_an_old_state_survive_the_clean_up_of_the_others(world):
    shop = Shop(world, 3)
    lost, *others = shop.members
    lost.node.list("queue").extend("abc")
    world.run_for(1)
    backup = back_up(lost)
    for _ in range(3):
        lost.node.list("queue").pop(0)
    lost.node.list("queue").append("d")
    world.run_for(400)
    lost.crash()
    with world.partition(others, ["n4"]):
        restored = shop.restore(backup)
        restored.node.list("queue").insert(2, "new")
        world.run_for(100)
    world.run_for(100)
    assert [sorted(member.node.list("queue")) for member in (restored, *others)] == [["d", "new"]] * 3
    assert restored.node.list("queue").value == others[0].node.list("queue").value


def test_invited_members_meet_after_their_certificates_have_ended():
    with World(1, invited=True) as world:
        shop = Shop(world, 1, role="admin")
        shop.members += world.spawn(2)
        world.run_for(5)
        backups = lose_all(shop, after=0)
        world.run_for(60 * 86_400)
        members = [shop.restore(backup, invite=None) for backup in reversed(backups)]
        world.run_for(30)
        assert [alive(member) for member in members] == [3] * 3 and not any(map(waits, members))


@pytest.mark.parametrize("was_stopped", [False, True])
def test_a_copy_shows_its_data_and_meets_no_member(world, was_stopped):
    shop = Shop(world, 3)
    original, live, _ = shop.members
    node = original.node
    world.run(node.voters.found("n1", "n2", "n3"))
    world.run_in(original, node.kv("shop").put("price", 10))
    blob = world.run_in(original, node.blobs.put(b"scan", copies=3))
    node.space("partial", replicas=3).counter("n").increment()
    order = shop.submit(original, after=5)
    world.run_for(2)
    original.stop() if was_stopped else original.crash()
    copy = shop.restore(back_up(original), as_copy=True)
    copy.stop()
    copy = shop.restore(back_up(copy), bootstrap=live.node.addresses, alone=False)
    world.spawn(bootstrap=copy.node.addresses)

    node = copy.node
    node.counter("trial").increment()
    world.run_in(copy, node.space().confirm("all"))
    assert world.run_in(copy, node.kv("shop").get("price")) == 10
    assert world.run_in(copy, node.blobs.get(blob)) == b"scan"
    world.run_in(copy, node.space("partial").ready())
    assert node.space("partial").counter("n").value == 1
    world.run_for(25)
    assert "--accept" in shop.task(copy, order).reason and shop.effects[order] == 1
    assert (alive(copy), alive(live), live.node.counter("trial").value) == (1, 3, 0)


def test_a_copy_uses_no_server_of_its_original(world):
    shop = Shop(world, 1)
    (address, *_) = shop.members[0].node.addresses  # a simulated machine stands for etcd
    servers = {"consensus": f"etcd://{address}", "bootstrap": MemoryRegistry()}
    copy = shop.restore(*lose_all(shop, after=0), as_copy=True, **servers)
    with pytest.raises(ConsensusRefused, match="copy"):
        world.run_in(copy, copy.node.kv("shop").put("price", 0))
    world.run_for(1)
    (registry,) = [row for row in copy.node.explain() if row["kind"] == "adapter"]
    assert "copy" in registry["problem"]


@pytest.mark.parametrize("size", [2, 14])  # in the larger mesh, most members have no link to the first process
def test_a_second_process_with_a_key_is_refused_until_the_first_one_ends(world, size):
    shop = Shop(world, 0)
    first, *others = world.spawn(size)
    world.run_for(40)
    addresses = [member.node.addresses[0] for member in others]
    second = shop.restore(back_up(first), is_marked=False, bootstrap=addresses)
    second.node.counter("trial").increment()
    world.run_for(10)
    assert (alive(second), alive(first), others[0].node.counter("trial").value) == (1, size, 0)
    assert "key-in-use" in str(second.node.explain())
    first.crash()
    world.run_until(lambda: alive(second) == size, within=40)


@pytest.mark.slow
@pytest.mark.parametrize("decision", ["accept", "cancel"])
def test_a_parent_is_held_if_the_backup_lacks_its_children(world, decision):
    shop = Shop(world, 5)
    id = shop.submit(shop.members[0], "cart")
    world.run_for(1)
    late = next(member for member in shop.members if RecordsExtension.of(member.node).records.keeper.store.open)
    backups = [back_up(member) for member in shop.members if member is not late]
    world.run_for(3)
    backups.append(back_up(late))
    children = {child.id for child in shop.task(late, id).known.children}
    lose_all(shop, after=0)
    first, *_ = map(shop.restore, backups)
    world.run_for(10)
    lost = children - {task.id for task in world.run_in(first, first.node.tasks())}
    assert len(lost) > 1

    world.run_in(first, shop.task(first, id).resolve(accept=True))
    world.run_for(30)
    task = shop.task(first, id)
    assert f"lacks {len(lost)} of its children" in task.reason and not lost & set(shop.effects)
    assert [task.id for task in world.run_in(first, first.node.tasks()) if task.held] == [id]

    world.run_in(first, task.resolve(accept=True) if decision == "accept" else task.cancel())
    world.run_for(20)
    state, charged = ("completed", children) if decision == "accept" else ("canceled", children - lost)
    del shop.effects["clean-up"]
    assert (shop.task(first, id).state, shop.effects) == (state, dict.fromkeys(charged, 1))
