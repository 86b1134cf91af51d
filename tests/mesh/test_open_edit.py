"""A short ``edit`` of a thread is atomic. A long one stops neither the node nor readers, only other writers."""

import asyncio
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field, replace
from typing import Annotated

import pytest

from gossamer import Agent, Closed, Node
from gossamer.crdt import Counter, InvalidValue
from gossamer.mesh.core import atomic_blocks
from tests.mesh.extensions.tasks.support import start


@dataclass
class Card:
    votes: int = 0
    title: str = "tea"


@pytest.fixture
def node(tmp_path):
    with Node("desk", data=tmp_path, listen="127.0.0.1:0", discovery=False) as node:
        node.table("cards", Card).update({"a": Card(), "b": Card()})
        yield node


@pytest.fixture
def cards(node):
    return node.table("cards", Card)


@pytest.fixture
def pool():
    with ThreadPoolExecutor(4) as pool:
        yield pool


@pytest.fixture
def waiting(monkeypatch):
    """Set once a thread waits for an edit."""
    event = threading.Event()
    wait = atomic_blocks.EditIsOpen.wait
    monkeypatch.setattr(atomic_blocks.EditIsOpen, "wait", lambda error: (event.set(), wait(error)))
    return event


def vote(cards, id="a"):
    with cards.edit(id) as card:
        card.votes += 1


def test_the_node_serves_peers_and_readers_during_an_edit(node, cards, pool):
    with Node("other", bootstrap=node.addresses, listen="127.0.0.1:0", discovery=False) as other:
        other.space().ready()
        changes = cards.watch()
        with cards.edit("a") as card:
            card.votes = 1
            other.table("cards", Card).save("a", Card(title="milk"), base=Card())
            assert pool.submit(next, changes).result().new == Card(0, "milk")
            assert pool.submit(lambda: (cards["b"], cards.count(), node.counter("n").value)).result() == (Card(), 2, 0)
            node.space().flush()
    assert cards["a"] == Card(1, "milk")


def in_transaction(node, cards):
    with node.space().transaction():
        cards["a"] = Card(cards["a"].votes + 1)


@pytest.mark.parametrize(
    "write",
    [
        lambda node, cards: vote(cards),
        lambda node, cards: cards.__setitem__("a", Card(11)),
        lambda node, cards: cards.update((id, Card(11)) for id in "ab"),
        lambda node, cards: node.map("cards").map("a").update({"votes": 11}),
        lambda node, cards: node.run(lambda live: vote(live.table("cards", Card))),
        in_transaction,
    ],
)
def test_a_write_of_another_thread_waits(node, cards, pool, waiting, write):
    with cards.edit("a") as card:
        card.votes = 10
        writing = pool.submit(write, node, cards)
        waiting.wait()
        assert cards["a"] == Card()
    writing.result()
    assert cards["a"] == Card(11)


@dataclass
class Product:
    title: str = "tea"
    price: int = 5
    discount: int = 0
    stock: Annotated[int, Counter] = 10
    tags: list[str] = field(default_factory=list)

    def __post_init__(self):
        if self.discount > self.price:
            raise ValueError("the discount exceeds the price")


@pytest.fixture
def products(node, monkeypatch):
    monkeypatch.setattr(atomic_blocks, "HOLD_S", 0.0)
    products = node.table("products", Product)
    products["a"] = Product()
    return products


@pytest.mark.parametrize(
    "assign",
    [
        lambda table, change: table.__setitem__("a", change(table["a"])),
        lambda table, change: table.update({"new": Product(), "a": change(table["a"])}),
        lambda table, change: table.update(records=[("a", change(table["a"]))]),
        lambda table, change: table.update((id, change(table[id])) for id in ["a"]),
    ],
)
def test_an_assignment_that_has_waited_keeps_the_edit(products, pool, waiting, assign):
    def change(product):
        return replace(product, title="green tea", stock=product.stock - 1, tags=[*product.tags, "renamed"])

    with products.edit("a") as product:
        assigning = pool.submit(assign, products, change)
        waiting.wait()
        product.price = 6
        product.stock += 5
        product.tags.append("delivered")
    assigning.result()
    assert products["a"] == Product("green tea", 6, 0, 14, ["delivered", "renamed"])


@pytest.mark.parametrize("price", [5, 6, 7], ids=["reset", "same", "overwrite"])
def test_an_assignment_without_a_read_replaces_the_record_after_a_long_edit(products, pool, waiting, caplog, price):
    def reset():
        products.get("other")
        products["a"] = Product(price=price)

    with products.edit("a") as product:
        assigning = pool.submit(reset)
        waiting.wait()
        product.price = 6
        product.stock += 1
    assigning.result()
    assert (products["a"], caplog.messages) == (Product(price=price), [])


@pytest.mark.parametrize("read", [lambda table: table["a"], lambda table: table.where(title="tea")["a"]])
@pytest.mark.parametrize(("fields", "error"), [({"discount": 4}, "exceeds"), ({"price": 3}, "would undo")])
def test_an_assignment_that_conflicts_with_the_edit_raises(products, pool, waiting, read, fields, error):
    with products.edit("a") as product:
        assigning = pool.submit(lambda: products.update({"new": Product(), "a": replace(read(products), **fields)}))
        waiting.wait()
        product.price = 3
    with pytest.raises(InvalidValue, match=error):
        assigning.result()
    assert dict(products.items()) == {"a": Product(price=3)}


def test_an_assignment_that_has_waited_replaces_records_in_any_state(node, products, pool, waiting):
    products.update({"deleted": Product(), "spoiled": Product()})
    records = dict.fromkeys(["deleted", "spoiled", "created", "absent"], Product("milk"))
    with products.edit("a"):
        assigning = pool.submit(products.update, records)
        waiting.wait()
        del products["deleted"]
        node.map("products").map("spoiled")["price"] = "free"
        products["created"] = Product(price=9)
    assigning.result()
    assert dict(products.items()) == {"a": Product(), **records}


def test_short_edits_are_atomic_beside_threads_and_handlers(node, cards, pool, monkeypatch):
    monkeypatch.setattr(atomic_blocks, "HOLD_S", 600.0)
    agent = Agent("voter")

    @agent.capability("on-loop")
    async def on_loop() -> None:
        vote(agent.node.table("cards", Card))
        await asyncio.sleep(0)
        cards["a"] = Card(cards["a"].votes + 1)

    @agent.capability("in-thread")
    def in_thread() -> None:
        vote(agent.node.table("cards", Card))

    def nested():
        with cards.edit("a") as card:
            vote(cards, "b")
            with node.space().transaction():
                vote(cards, "b")
            card.votes += len(cards) - 1

    node.add(agent)
    works = [lambda: vote(cards), nested, lambda: node.call("on-loop"), lambda: node.call("in-thread")]
    list(pool.map(lambda work: work(), works * 50))
    assert (cards["a"].votes, cards["b"].votes) == (250, 100)


def test_a_long_edit_that_would_overwrite_a_handler_is_refused(node, cards, caplog):
    node.on("vote")(voting(node))
    with cards.edit("a") as card:
        card.title = "milk"
        node.request("desk", "vote")
    assert (cards["a"], caplog.messages) == (Card(1, "milk"), [])
    with pytest.raises(InvalidValue, match="would undo"), cards.edit("a") as card:
        card.votes = 5
        node.request("desk", "vote")
    assert cards["a"] == Card(2, "milk")


def test_an_edit_that_waits_for_a_writer_does_not_deadlock(node, cards, pool, waiting):
    def vote_with_the_lock():
        with node.lock("cards"):
            is_locked.set()
            is_editing.wait()
            vote(cards)

    is_locked, is_editing = threading.Event(), threading.Event()
    node.voters.found("desk")
    voting = pool.submit(vote_with_the_lock)
    is_locked.wait()
    with cards.edit("a") as card:
        is_editing.set()
        waiting.wait()
        with node.lock("cards"):
            card.title = "milk"
    voting.result()
    assert cards["a"] == Card(1, "milk")


def test_plain_functions_edit_in_the_simulator(world):
    def define(agent):
        @agent.capability("vote")
        def slow_vote(seconds: float) -> None:
            with agent.node.table("cards", Card).edit("a") as card:
                time.sleep(seconds)
                card.votes += 1

    async def all_vote():
        await asyncio.gather(*(host.node.call("vote", {"seconds": seconds}) for seconds in (0.0, 5.0, 0.1, 0.0)))

    (host,) = start(world, 1, define)
    host.node.table("cards", Card)["a"] = Card()
    world.run_in(host, all_vote())
    assert host.node.table("cards", Card)["a"] == Card(4)


def voting(node):
    async def handler(message):
        vote(node.table("cards", Card))

    return handler


def test_an_edit_that_fails_lets_others_write(cards, pool):
    with pytest.raises(KeyError), cards.edit("absent"):
        pass
    with pytest.raises(ZeroDivisionError), cards.edit("a") as card:
        card.votes = 5
        raise ZeroDivisionError
    pool.submit(vote, cards).result()
    assert cards["a"] == Card(1)


def test_an_edit_that_outlives_its_node_raises_and_frees_those_that_wait(pool, waiting):
    with Node("desk", listen="127.0.0.1:0", discovery=False) as node:
        cards = node.table("cards", Card)
        cards["a"] = Card()
        edit = cards.edit("a")
        edit.__enter__().votes = 1
        writing = pool.submit(vote, cards)
        waiting.wait()
    with pytest.raises(Closed):
        edit.__exit__(None, None, None)
    with pytest.raises(Closed):
        writing.result()
