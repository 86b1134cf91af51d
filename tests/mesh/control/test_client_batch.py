"""A client's batch is one change: it equals a transaction of a table that has the model."""

import asyncio
from contextlib import suppress
from copy import deepcopy
from random import Random

import pytest

from gossamer import AnswerLost, Client, Closed, InvalidValue, Misuse, Node
from gossamer.crdt import Document
from gossamer.crdt.core.errors import ChangeTooLarge
from gossamer.mesh.control.client import transaction
from gossamer.mesh.control.client.failover import SILENT_S
from gossamer.mesh.control.requests.table_requests import WriteBatch
from gossamer.mesh.control.session import Channel
from gossamer.sim import World
from tests.crdt.models import FIELDS, LIBRARIES, model_with
from tests.crdt.test_table_forms import Stay
from tests.mesh.control.test_client import connect
from tests.mesh.control.test_client_tables import SEEDS, Product, Shop

TEA = Product("tea", 5)


def write(shop, *writes):
    """Make a batch of ``writes``, each a function of it."""

    async def run():
        async with shop.host.node.batch() as batch:
            for each in writes:
                each(batch)

    shop.run(run())


@pytest.mark.parametrize("seed", SEEDS)
def test_a_batch_equals_a_transaction(seed):
    rng = Random(seed)
    names = tuple(rng.sample(list(FIELDS), 4))
    model = model_with(rng.choice(LIBRARIES), names)

    def drawn(number):
        key, id = rng.choice("ab"), rng.choice("xyz")
        base = twin.table(key, model).get(id) or model()
        new = deepcopy(base)
        name = rng.choice(names)
        setattr(new, name, rng.choice(FIELDS[name].edits)(getattr(base, name), number))
        return rng.choice(["put", "put", "put", "save", "save", "delete"]), key, id, base, new

    def in_twin(writes):
        with twin.transaction():
            for kind, key, id, base, new in writes:
                table = twin.table(key, model)
                if kind == "put":
                    table[id] = new
                elif kind == "save":
                    table.save(id, new, base=base)
                else:
                    del table[id]

    async def in_batch(writes):
        async with shop.host.node.batch() as batch:
            for kind, key, id, base, new in writes:
                table = shop.host.node.table(key, model)
                if kind == "put":
                    batch.put(table, id, new)
                elif kind == "save":
                    batch.save(table, id, new, base=base)
                else:
                    batch.delete(table, id)

    with World(seed=seed) as world:
        shop = Shop(world)
        twin = Document("twin")
        outcomes = set()
        for number in range(1, 25):
            writes = [drawn(10 * number + step) for step in range(rng.randint(1, 4))]
            if number == 12:  # so that each seed has a refusal
                writes.append(("delete", "a", "missing", None, None))
            try:
                in_twin(writes)
            except (KeyError, InvalidValue) as expected:  # a save may conflict with an earlier write of the batch
                with pytest.raises(type(expected)) as raised:
                    shop.run(in_batch(writes))
                assert str(raised.value) == str(expected)
                outcomes.add("refused")
            else:
                shop.run(in_batch(writes))
                outcomes.add("written")
            for key in "ab":
                assert shop.members[0].node.table(key, model) == twin.table(key, model)
        assert outcomes == {"refused", "written"}


def test_no_member_shows_a_part_of_a_batch_and_a_crash_keeps_it(world):
    shop = Shop(world, 2)
    lines = shop.host.node.table("lines", Product)
    peer = shop.members[1].node
    seen = set()

    async def look():
        async for _ in peer.space().watch():
            seen.add((len(peer.table("products", Product)), len(peer.table("lines", Product))))

    def store(batch):
        for number in range(300):
            batch.put(lines, str(number), Product("x" * 1000))
        batch.put(shop.products, "invoice", TEA)

    world.start_in(shop.members[1], look())
    world.run_for(1.0)
    write(shop, store)
    shop.members[0].crash()
    shop.members[0].restart()
    world.run_for(20.0)
    assert seen == {(1, 300)}


def test_a_batch_that_fails_writes_nothing(world, monkeypatch):
    shop = Shop(world)
    client, products = shop.host.node, shop.products
    stranger = connect(world, shop.members[0]).node.table("products", Product)
    monkeypatch.setattr(transaction, "WRITES_MAX", 30)
    monkeypatch.setattr(transaction, "LARGE_CHANGE_BYTES_MAX", 1 << 20)

    def many(count, title):
        return lambda batch: [batch.put(products, str(number), Product(title)) for number in range(count)]

    failures = [
        (ZeroDivisionError, "", lambda batch: 1 / 0),
        (KeyError, "'carts' has no such", lambda batch: batch.delete(client.table("carts", Product), "y")),
        (InvalidValue, r"y\.stock", lambda batch: batch.put(products, "y", Product("tea", "many"))),
        (InvalidValue, "reserved", lambda batch: batch.put(client.table("$gossamer/x", Product), "y", TEA)),
        (InvalidValue, "at most 30 writes", many(30, "tea")),
        (ChangeTooLarge, "split", many(25, "x" * 50_000)),
        (Misuse, "one space", lambda batch: batch.put(client.table("products", Product, space="other"), "y", TEA)),
        (Misuse, "another client", lambda batch: batch.put(stranger, "y", TEA)),
        (TypeError, r"client\.table", lambda batch: batch.put("products", "y", TEA)),
    ]
    for kind, text, failure in failures:
        with pytest.raises(kind, match=text or None):
            write(shop, lambda batch: batch.put(products, "x", TEA), failure)
        assert shop.run(products.select()) == {}


LARGE = {str(number): Product(f"{number:>5}" * 20_000) for number in range(15)}  # 1.5 MB


async def store_large(shop, block):
    if block == "batch":
        async with shop.host.node.batch() as batch:
            for id, product in LARGE.items():
                batch.put(shop.products, id, product)
    else:
        async with shop.host.node.transaction():
            await shop.products.update(LARGE)


@pytest.mark.parametrize("block", ["batch", "transaction"])
def test_a_block_may_be_larger_than_one_message_of_a_link(world, block):
    shop = Shop(world, members=2)
    shop.run(store_large(shop, block))
    products = shop.members[1].node.table("products", Product)
    counts = set()
    world.run_until(lambda: counts.add(len(products)) or len(products))
    assert counts <= {0, len(LARGE)} and dict(products) == LARGE


@pytest.mark.parametrize("block", ["batch", "transaction"])
def test_a_block_beyond_the_limit_is_refused_before_it_is_sent(world, monkeypatch, block):
    shop = Shop(world)
    monkeypatch.setattr(transaction, "LARGE_CHANGE_BYTES_MAX", 1 << 20)
    monkeypatch.setattr(WriteBatch, "write", lambda *_: pytest.fail("the member has received it"))
    with pytest.raises(ChangeTooLarge, match=f"limit of {1 << 20}; split"):
        shop.run(store_large(shop, block))


def test_a_client_waits_for_a_member_that_is_busy_with_its_large_batch(world, monkeypatch):
    shop = Shop(world)
    write_batch = WriteBatch.write

    def slowly(*arguments):
        shop.members[0].pause(4 * SILENT_S)
        return write_batch(*arguments)

    monkeypatch.setattr(WriteBatch, "write", slowly)
    began = world.now
    shop.run(store_large(shop, "batch"))
    assert world.now - began >= 4 * SILENT_S and shop.run(shop.products.select()) == LARGE


def test_a_cancelled_block_writes_nothing_and_an_ended_batch_takes_no_write(world):
    shop = Shop(world)

    async def run():
        with suppress(TimeoutError):
            async with asyncio.timeout(1.0), shop.host.node.batch() as batch:
                batch.put(shop.products, "x", TEA)
                await asyncio.sleep(2.0)
        with pytest.raises(Misuse, match="has ended"):
            batch.put(shop.products, "y", TEA)

    shop.run(run())
    write(shop)
    assert shop.run(shop.products.select()) == {}


def test_a_save_is_validated_with_the_stored_record_and_with_earlier_writes_of_the_batch(world):
    shop = Shop(world)
    stays = shop.host.node.table("stays", Stay)
    shop.run(stays.put("x", Stay(1, 4)))

    def begin_later(id):
        return lambda batch: batch.save(stays, id, Stay(5, 9), base=Stay(1, 9))

    for writes in ([begin_later("x")], [lambda batch: batch.put(stays, "y", Stay(1, 4)), begin_later("y")]):
        with pytest.raises(InvalidValue, match="ends before"):
            write(shop, *writes)
    write(shop, lambda batch: batch.put(stays, "x", Stay(1, 7)), begin_later("x"))
    assert shop.run(stays.select()) == {"x": Stay(5, 7)}


def test_a_batch_whose_answer_is_lost_is_not_repeated(world, monkeypatch):
    shop = Shop(world, 2)
    shop.run(shop.products.put("x", TEA))
    with monkeypatch.context() as patch:
        patch.setattr(Channel, "end", lambda channel, *answer: channel.session.close())
        with pytest.raises(AnswerLost, match="may or may not"):
            write(shop, lambda batch: batch.save(shop.products, "x", Product("tea", 4), base=TEA))
    world.run_for(10.0)
    assert shop.run(shop.products.get("x")).stock == 4


def test_the_blocking_form_stores_a_batch_and_raises_if_its_client_was_closed():
    with Node("desk", listen="127.0.0.1:0", discovery=False) as node:
        with Client(node.addresses) as client:
            products = client.table("products", Product)
            with client.batch() as batch:
                batch.put(products, "x", TEA)
                batch.save(products, "x", Product("tea", 4), base=TEA)
            late = client.batch()
            late.__enter__().delete(products, "x")
        with pytest.raises(Closed):
            late.__exit__(None, None, None)
        assert node.table("products", Product) == {"x": Product("tea", 4)}
