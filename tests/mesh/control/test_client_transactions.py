"""The blocks of a client: what their reads see, what they store, whom they exclude, and how they end."""

import asyncio
import os
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext, suppress
from copy import deepcopy
from dataclasses import dataclass, field
from itertools import count
from random import Random
from typing import Annotated

import pytest

from gossamer import AnswerLost, Client, ControlSocket, Counter, Duplicate, InvalidValue, Misuse, Node, TryAgain
from gossamer.crdt import Document
from gossamer.mesh.control.requests.turn_requests import LEASE_S, BeginTurn, CommitTurn
from gossamer.sim import World
from tests import inside
from tests.crdt.models import FIELDS, LIBRARIES, model_with
from tests.lan.lan import NEVER_S, eventually
from tests.mesh.cli.test_commands import gossamer
from tests.mesh.control.test_client import connect
from tests.mesh.control.test_client_tables import SEEDS, Product, Shop
from tests.mesh.shared_folder.test_one_process import succeeds
from tests.mesh.shared_folder.test_receipts import App, Entry
from tests.mesh.test_interrupted_calls import STRIDES, interrupt

LOCAL = {"discovery": False, "listen": "127.0.0.1:0"}


@dataclass
class Item:
    name: str
    units: int = 0


@dataclass
class Cart:
    total: int = 0
    views: Annotated[int, Counter] = 0
    items: list[Item] = field(default_factory=list)


class Abort(Exception):
    pass


@pytest.fixture
def node(tmp_path):
    with Node(data=tmp_path / "data", extensions=[ControlSocket], **LOCAL) as node:
        yield node


@pytest.fixture(params=["node", "data", "join"])
def new_client(request, node, tmp_path):
    """Creates clients of ``node``, of each kind in turn."""
    options = {"node": {"data": tmp_path / "data", "node": True}, "data": {"data": tmp_path / "data"}}
    return lambda timeout=NEVER_S: Client(**options.get(request.param, {"join": node.addresses}), timeout=timeout)


@pytest.fixture
def client(new_client):
    with new_client() as client:
        yield client


@pytest.mark.parametrize("seed", SEEDS)
def test_nested_blocks_equal_the_transactions_of_a_document(seed):
    rng = Random(seed)
    names = tuple(rng.sample(list(FIELDS), 4))
    model = model_with(rng.choice(LIBRARIES), names)
    numbers = count(1)
    twin = Document("twin")

    async def write():
        key, id, name, number = rng.choice("ab"), rng.choice("xyz"), rng.choice(names), next(numbers)
        ours, theirs = shop.host.node.table(key, model), twin.table(key, model)
        change = rng.choice(FIELDS[name].edits)
        base = theirs.get(id) or model()
        new = deepcopy(base)
        setattr(new, name, change(getattr(new, name), number))
        kind = rng.choice(["put", "save", "revert", "edit", "delete"]) if id in theirs else "put"
        if kind == "put":
            theirs[id] = new
            await ours.put(id, new)
        elif kind == "delete":
            del theirs[id]
            await ours.delete(id)
        elif kind == "edit":
            with theirs.edit(id) as record:
                setattr(record, name, change(getattr(record, name), number))
            async with ours.edit(id) as record:
                setattr(record, name, change(getattr(record, name), number))
        else:
            expected, found = theirs.save(id, new, base=base), await ours.save(id, new, base=base)
            assert (found.old, found.new) == (expected.old, expected.new)
            if kind == "revert":
                theirs.revert(expected)
                await ours.revert(found)
        assert await ours.get(id) == theirs.get(id)

    async def compare():
        for key in "ab":
            assert await shop.host.node.table(key, model).select() == dict(twin.table(key, model))

    async def block(depth):
        with suppress(Abort), twin.transaction():
            async with shop.host.node.transaction():
                for _ in range(rng.randint(1, 4)):
                    await (block(depth + 1) if depth < 3 and rng.random() < 0.3 else write())
                    await compare()
                if rng.random() < 0.3:
                    raise Abort
        await compare()

    with World(seed=seed) as world:
        shop = Shop(world)
        for _ in range(8):
            shop.run(block(1))
            for key in "ab":
                assert shop.members[0].node.table(key, model) == twin.table(key, model)


def test_all_reads_see_the_writes_and_nobody_else_does(client, node):
    carts, theirs = client.table("carts", Cart), node.table("carts", Cart)
    carts.update({"a": Cart(1), "b": Cart(2), "c": Cart(3)})
    counts = client.live("SELECT count(*) AS n FROM carts")
    with client.transaction():
        new = carts.add(Cart(10))
        assert carts.pop("a") == Cart(1)
        del carts["b"]
        with carts.edit("c") as cart:
            cart.total += 1
        expected = {new: Cart(10), "c": Cart(4)}
        assert (carts.get("a"), "b" in carts, carts[new], len(carts)) == (None, False, Cart(10), 2)
        assert ([*carts], dict(carts.items())) == (sorted(expected), expected)
        assert [*carts.select(order="-total", limit=1)] == [new]
        assert (carts.count({"total": 4}), carts.sum("total")) == (1, 14)
        assert client.sql("SELECT sum(total) AS n FROM carts") == [{"n": 14}]
        assert (next(counts), len(theirs)) == ([{"n": 3}], 3)
    assert dict(theirs.items()) == expected
    with client.transaction():
        carts.clear()
        assert len(carts) == 0
        ids = [carts.add(Cart()) for _ in range(20)]
    assert [*ids, carts.add(Cart())] == [*carts]


def test_a_batch_is_a_transaction_in_the_space_that_it_writes(client):
    carts, prices = client.table("carts", Cart, space="shop"), client.table("prices", Item)
    with client.batch() as batch:
        assert len(prices) == 0
        batch.put(carts, "a", Cart(1))
        assert (carts["a"], client.sql("SELECT total FROM carts", space="shop")) == (Cart(1), [{"total": 1}])
        with suppress(Abort), carts.edit("a"):
            batch.put(carts, "undone", Cart())
            raise Abort
        batch.put(carts, "b", Cart(2))
    with suppress(Abort), client.batch() as batch:
        batch.delete(carts, "a")
        carts.add(Cart(3))
        raise Abort
    assert dict(carts.items()) == {"a": Cart(1), "b": Cart(2)}


def test_what_a_block_cannot_do_raises_misuse(client):
    carts = client.table("carts", Cart, trash=True)
    calls = {
        "one space": lambda: client.table("carts", Cart, space="other").add(Cart()),
        "undelete": lambda: carts.undelete("a"),
        "empty_trash": carts.empty_trash,
        "expire": lambda: carts.expire(before="b"),
        "fill": lambda: carts.fill("total", lambda cart: 1),
        "defaults": lambda: carts.defaults({"b": Cart()}),
        "changed": lambda: carts.changed("a"),
        "deleted": carts.deleted,
    }
    with client.transaction():
        carts["a"] = Cart()
        for text, call in calls.items():
            with pytest.raises(Misuse, match=text):
                call()
    assert [*carts] == ["a"]


def test_a_duplicate_writes_nothing(client):
    items, carts = client.table("items", Item, unique="name"), client.table("carts", Cart)
    items["a"] = Item("tea")
    with pytest.raises(Duplicate), client.transaction():
        carts["a"] = Cart()
        items["b"] = Item("tea")
    assert ([*items], [*carts]) == (["a"], [])


def test_other_writers_wait_until_their_timeout_and_readers_do_not(client, new_client):
    carts = client.table("carts", Cart)
    carts["a"] = Cart(1)
    with ThreadPoolExecutor(1) as pool:
        hasty = new_client(timeout=0.1).blocking()
        eventually(lambda: succeeds(hasty.start), NEVER_S)  # connecting has the same timeout
        theirs = hasty.table("carts", Cart)
        with carts.edit("a") as cart:
            cart.total = 2
            assert pool.submit(theirs.get, "a").result() == Cart(1)
            pool.submit(hasty.table("carts", Cart, space="other").add, Cart()).result()
            for write in (theirs.clear, hasty.transaction().__enter__):
                with pytest.raises(TimeoutError, match="another edit or transaction"):
                    pool.submit(write).result()
        hasty.stop()
    assert carts["a"] == Cart(2)


def test_a_write_of_the_hosting_node_fails_only_a_block_that_has_read_its_record(client, node):
    carts, theirs = client.table("carts", Cart), node.table("carts", Cart)
    carts.update({"a": Cart(1), "b": Cart(1, items=[Item("tea")])})
    with pytest.raises(TryAgain, match="'a' of 'carts'"), client.transaction():
        carts["b"] = Cart(carts["a"].total)
        theirs["a"] = Cart(5)
    with client.transaction():
        carts["c"] = carts["b"]
        theirs["a"] = Cart(6)
    assert [cart.total for cart in carts.values()] == [6, 1, 1]


async def test_an_import_waits_for_a_block(node, tmp_path, monkeypatch):
    monkeypatch.setattr("gossamer.mesh.control.requests.table_file_requests.IMPORT_WAIT_S", 0.05)
    (tmp_path / "items.csv").write_text("name,units\ntea,1\n")
    command = ("table", "import", "items", str(tmp_path / "items.csv"), "--model", f"{__name__}:Item")
    async with Client(data=tmp_path / "data", node=True, timeout=NEVER_S) as client:
        async with client.transaction():
            assert await gossamer(*command, "--data", str(tmp_path / "data")) == 1
        assert await gossamer(*command, "--data", str(tmp_path / "data")) == 0
        assert await client.table("items", Item).count() == 1


def test_an_edit_merges_with_another_site_by_the_identity_of_items(world):
    shop = Shop(world, 2)
    carts, far = shop.host.node.table("carts", Cart), shop.members[1].node.table("carts", Cart)
    shop.run(carts.put("a", Cart(items=[Item("tea"), Item("milk")])))
    world.run_for(5.0)

    def edit_elsewhere():
        with far.edit("a") as cart:
            cart.views += 10
            cart.items[0].units = 7
            cart.items.insert(0, Item("rice"))

    async def edit():
        async with shop.host.node.transaction(), carts.edit("a") as cart:
            cart.views += 1
            cart.items[0].name = "green tea"
            await asyncio.sleep(10.0)

    world.start_in(shop.host, edit())
    world.run_for(2.0)
    edit_elsewhere()
    world.run_for(20.0)
    assert far["a"] == Cart(0, 11, [Item("rice"), Item("green tea", 7), Item("milk")])


def test_tasks_of_one_block_take_turns_and_fail_alone(world):
    shop = Shop(world)
    carts = shop.host.node.table("carts", Cart)

    async def add(number):
        with suppress(Abort):
            async with carts.edit("a") as cart:
                await carts.put(f"inner {number}", Cart())
                await asyncio.sleep(0.01)
                cart.total += number
                if number == 2:
                    raise Abort
        await carts.put(f"outer {number}", Cart())

    async def run():
        async with shop.host.node.transaction():
            await carts.put("a", Cart())
            await asyncio.gather(*map(add, (1, 2, 4)))
        return await carts.select()

    found = shop.run(run())
    assert [*found] == ["a", "inner 1", "inner 4", "outer 1", "outer 2", "outer 4"]
    assert found["a"].total == 5


@pytest.mark.parametrize("is_nested", [False, True])
@pytest.mark.parametrize("write", ["put", "add", "edit", "delete", "batch"])
def test_a_task_that_outlasts_a_failed_block_stores_nothing(world, write, is_nested):
    shop = Shop(world)
    client = shop.host.node
    carts = client.table("carts", Cart)

    async def late(has_failed):
        await has_failed.wait()
        if write == "edit":
            async with carts.edit("a") as cart:
                cart.total = 1
        elif write == "batch":
            async with client.batch() as batch:
                batch.put(carts, "b", Cart())
        else:
            arguments = {"put": ("b", Cart()), "add": (Cart(),), "delete": ("a",)}
            await getattr(carts, write)(*arguments[write])

    async def run():
        await carts.put("a", Cart())
        has_failed = asyncio.Event()
        async with client.transaction() if is_nested else nullcontext():
            with suppress(Abort):
                async with client.transaction():
                    task = asyncio.create_task(late(has_failed))
                    raise Abort
            has_failed.set()
            with pytest.raises(Misuse, match="has failed"):
                await task
            await carts.put("own", Cart())
        return await carts.select()

    assert shop.run(run()) == {"a": Cart(), "own": Cart()}


def test_a_member_ends_the_turn_of_a_slow_block(world):
    shop = Shop(world)
    other = connect(world, shop.members[0], timeout=2 * LEASE_S)

    async def dawdle():
        with pytest.raises(TryAgain, match="lost its turn"):
            async with shop.host.node.transaction():
                await shop.products.put("a", Product("slow"))
                await asyncio.sleep(LEASE_S + 5)

    slow = world.start_in(shop.host, dawdle())
    world.run_for(2.0)
    world.run_in(other, other.node.table("products", Product).put("a", Product("tea")))
    world.run_for(10.0)
    slow.result()
    assert shop.run(shop.products.get("a")) == Product("tea")


@pytest.mark.parametrize("work", ["put", "get", "count", "sql"])
def test_a_block_keeps_its_turn_while_it_works_and_reads_nothing_after_losing_it(world, work):
    shop = Shop(world)
    client, products = shop.host.node, shop.products
    calls = {"put": lambda: products.put("b", Product("milk")), "get": lambda: products.get("a")}
    call = (calls | {"count": products.count, "sql": lambda: client.sql("SELECT * FROM products")})[work]
    reached = []

    async def run():
        await products.put("a", Product("tea"))
        async with client.transaction():
            for _ in range(8):
                await asyncio.sleep(LEASE_S / 2)
                await call()
        with pytest.raises(TryAgain, match="lost its turn"):
            async with client.transaction():
                await asyncio.sleep(LEASE_S + 1)
                reached.append("pause")
                await call()
                reached.append("call")

    running = world.start_in(shop.host, run())
    world.run_for(6 * LEASE_S)
    running.result()
    assert reached == ["pause"]


@pytest.mark.parametrize("pause_s", [LEASE_S / 2, LEASE_S + 1])
def test_a_batch_keeps_its_turn_while_it_notes_writes(world, pause_s):
    shop = Shop(world)

    async def run():
        with suppress(TryAgain):
            async with shop.host.node.batch() as batch:
                await shop.products.get("a")
                for number in range(4):
                    await asyncio.sleep(pause_s)
                    batch.put(shop.products, str(number), Product("tea"))
        return await shop.products.count()

    running = world.start_in(shop.host, run())
    world.run_for(6 * LEASE_S)
    assert running.result() == (4 if pause_s < LEASE_S else 0)


@pytest.mark.parametrize(("bytes_per_s", "stays_connected"), [(4_000, True), (40_000, True), (4_000, False)])
def test_a_block_keeps_its_turn_for_as_long_as_its_commit_is_arriving(world, bytes_per_s, stays_connected):
    shop = Shop(world)
    member = shop.members[0]
    other = connect(world, member, timeout=10 * LEASE_S)
    rng = Random(0)
    count = int(3 * LEASE_S)  # each takes at least a second

    async def upload():
        with nullcontext() if stays_connected else pytest.raises(AnswerLost):
            async with shop.host.node.transaction():
                await shop.products.update({str(n): Product(rng.randbytes(bytes_per_s).hex()) for n in range(count)})

    world.bandwidth(bytes_per_s, between=(shop.host, shop.members))
    uploading = world.start_in(shop.host, upload())
    world.run_for(5.0)
    waiting = world.start_in(other, other.node.table("products", Product).put("0", Product("tea")))
    world.run_for(1.2 * LEASE_S)
    assert not waiting.done()
    if stays_connected:
        world.run_for(7 * LEASE_S)
        uploading.result()
        assert shop.run(shop.products.count()) == count
    else:
        world.partition([shop.host], [*shop.members, other])
        world.run_for(1.2 * LEASE_S)
    waiting.result()


@pytest.mark.parametrize(
    "wrong", [Cart(2**70), Cart(items=[Item("x" * 300_000)]), Item("x" * 300_000), Item("", 2**70)]
)
def test_a_value_that_cannot_be_stored_fails_its_write_and_not_the_commit(client, wrong):
    model = type(wrong)
    right = Cart() if model is Cart else Item("tea")
    table = client.table("things", model)
    table["old"] = right
    many = {str(number): right for number in range(100)}
    with client.transaction():
        for records in ({"old": wrong}, {"new": wrong}, many | {"new": wrong}):
            with pytest.raises(InvalidValue, match=r"old|new"):
                table.update(records)
        with pytest.raises(InvalidValue):
            table.add(wrong)
        table["next"] = right
    assert table == {"next": right, "old": right}


def test_a_turn_is_announced_only_if_a_write_may_be_unfinished(node, tmp_path, monkeypatch):
    announced = []
    answer = BeginTurn.answer
    monkeypatch.setattr(BeginTurn, "answer", lambda request, node: announced.append(1) or answer(request, node))

    def is_announced(carts, fails=False):
        announced.clear()
        with suppress(Abort), carts.edit("a") as cart:
            cart.total += 1
            if fails:
                raise Abort
        return bool(announced)

    options = {"data": tmp_path / "data", "node": True, "timeout": NEVER_S}
    with Client(**options) as first, Client(**options) as second:
        ours, theirs = first.table("carts", Cart), second.table("carts", Cart)
        ours["a"] = Cart()
        assert [is_announced(carts) for carts in (ours, theirs, ours, theirs)] == [True, True, False, False]
        theirs["b"] = Cart()
        assert [is_announced(ours, fails) for fails in (False, True, False, False)] == [True, False, True, False]
        assert theirs["a"].total == 7


def test_a_continued_turn_notices_the_hosting_node_and_keeps_the_order_of_ids(node, tmp_path):
    own = node.table("carts", Cart)
    with Client(data=tmp_path / "data", node=True, timeout=NEVER_S) as client:
        carts = client.table("carts", Cart)
        carts["a"] = Cart()
        added = []
        for hours in range(3):
            node.run(lambda live, hours=hours: setattr(inside.doc(live.space()).hlc, "now", 2**60 + (hours << 40)))
            added.append(own.add(Cart()))
            with client.transaction():
                added.append(carts.add(Cart(carts["a"].total)))
        assert added == sorted(added)
        with pytest.raises(TryAgain), carts.edit("a") as cart:
            cart.total += 1
            own["a"] = Cart(5)
        assert carts["a"] == Cart(5)


@pytest.mark.parametrize("is_continued", [False, True])
@pytest.mark.parametrize("successor", ["transaction", "plain write"])
def test_the_commit_of_an_ended_holder_is_refused_once_another_has_had_the_turn(
    world, monkeypatch, successor, is_continued
):
    app = App(world, monkeypatch)
    late = []

    async def stall(request, node):
        late.append(request)
        await asyncio.Future()

    async def edit(label):
        async with app.entries.edit("a") as entry:
            entry.label = label

    async def give_up():
        with suppress(TimeoutError):
            await asyncio.wait_for(edit("late"), 2.0)

    app.run(app.entries.put("a", Entry("first")))
    if is_continued:
        app.run(edit("second"))
    with monkeypatch.context() as patch:
        patch.setattr(CommitTurn, "answer", stall)
        app.run(give_up())
    assert late[0].turn.is_continued == is_continued
    app.run(edit("next") if successor == "transaction" else app.entries.put("a", Entry("next")))
    with pytest.raises(TryAgain):
        world.run_in(app.member, late[0].answer(app.member.node))
    assert app.run(app.entries.get("a")).label == "next"


async def test_a_cancel_at_any_step_frees_the_turn(new_client):
    async with new_client() as client:
        carts = client.table("carts", Cart)
        await carts.put("a", Cart())

        async def edit():
            async with client.transaction(), carts.edit("a") as cart:
                cart.total += 1
                cart.views += 1

        for steps in range(60):
            task = asyncio.create_task(edit())
            for _ in range(steps):
                await asyncio.sleep(0 if steps < 30 else 0.0001)
            task.cancel()
            await asyncio.wait([task])
            await edit()
            cart = await carts.get("a")
            assert cart.total == cart.views > steps


@pytest.mark.filterwarnings("ignore::pytest.PytestUnraisableExceptionWarning")  # Ctrl-C in a finalizer
@pytest.mark.parametrize("stride", STRIDES)
def test_ctrl_c_at_any_step_frees_the_turn(tmp_path, stride):
    with Client(data=tmp_path, node=LOCAL, timeout=NEVER_S) as client, ThreadPoolExecutor(1) as pool:
        carts = client.table("carts", Cart)
        carts["a"] = Cart()

        def edit():
            with client.transaction(), carts.edit("a") as cart:
                cart.total += 1
                cart.views += 1

        edit()  # so that no import is interrupted
        for number in count():
            steps = count()
            was_interrupted = interrupt(edit, lambda frame, event: next(steps) == number * stride)  # noqa: B023
            pool.submit(edit).result()
            cart = carts["a"]
            assert cart.total == cart.views > number, number
            if not was_interrupted:
                break


@pytest.mark.posix
@pytest.mark.filterwarnings("ignore:This process:DeprecationWarning")
def test_a_fork_neither_keeps_the_turn_nor_commits_the_block(tmp_path):
    with Client(data=tmp_path, node=LOCAL, timeout=NEVER_S) as client:
        carts = client.table("carts", Cart)
        carts["a"] = Cart()
        reading, writing = os.pipe()
        child = None
        try:
            with carts.edit("a") as cart:
                cart.views += 1
                if (child := os.fork()) == 0:
                    os.read(reading, 1)
        except Misuse:
            if child == 0:
                os._exit(0)
            raise
        finally:
            if child == 0:
                os._exit(1)
        with carts.edit("a") as cart:
            cart.views += 1
        os.write(writing, b".")
        assert os.waitpid(child, 0)[1] == 0
        os.close(reading)
        os.close(writing)
        assert carts["a"].views == 2
