"""Nodes that are apart assign the same record, as a job that runs on each does. The oracle is the job's source."""

from dataclasses import dataclass, field
from itertools import count
from random import Random

import pytest

from gossamer.crdt import Document
from tests.crdt.models import send, sync
from tests.crdt.test_table_expiry import Disk

SEEDS = [*range(6), *(pytest.param(seed, marks=pytest.mark.soak) for seed in range(6, 200))]


@dataclass(order=True)
class Line:
    id: int
    tags: list[str] = field(default_factory=list)


@dataclass
class Order:
    title: str = ""
    words: list[str] = field(default_factory=list)
    lines: list[Line] = field(default_factory=list)
    groups: dict[str, list[int]] = field(default_factory=dict)


def order_of(numbers):
    lines = [Line(number, ["new"]) for number in numbers]
    return Order("", [*map(str, numbers)], lines, {"up": list(numbers), "down": [-number for number in numbers]})


def in_order(order):
    groups = {name: sorted(numbers) for name, numbers in order.groups.items()}
    return Order(order.title, sorted(order.words), sorted(order.lines), groups)


def tables_with(order, actors=("ann", "bob")):
    clock = count(1 << 41)
    docs = [Document(actor, clock.__next__) for actor in actors]
    tables = [doc.table("t", Order) for doc in docs]
    tables[0]["x"] = order
    sync(*docs)
    return docs, tables


def merged(base, *assigned):
    docs, tables = tables_with(base)
    for table, order in zip(tables, assigned, strict=True):
        table["x"] = order
    sync(*docs)
    return docs, tables


@pytest.mark.usefixtures("small_blocks")
@pytest.mark.parametrize("seed", SEEDS)
def test_a_job_that_runs_on_several_nodes_adds_each_item_once(seed):
    rng, disk = Random(seed), Disk()
    numbers = [1, 2]
    by_snapshot = rng.random() < 0.5
    docs, tables = tables_with(order_of(numbers), rng.sample("abcde", 3))
    tables[0].update({f"other {number}": Order() for number in range(10)})
    for number in range(3, 9):
        numbers.insert(rng.randint(0, len(numbers)), number)
        for table in rng.sample(tables, rng.randint(1, 3)):
            table["x"] = order_of(numbers)
            assert table["x"] == order_of(numbers)
        for _ in range(rng.randrange(3)):
            send(*rng.sample(docs, 2), by_snapshot)
        if rng.random() < 0.3:
            disk.compact(rng.choice(docs))
        for words in (table["x"].words for table in tables):
            assert len({*words}) == len(words)
    sync(*docs, by_snapshot=by_snapshot)
    disk.compact(docs[0])
    assert dict(tables[0].items())["x"] == tables[0]["x"]
    restored = Document("restored")
    restored.restore(docs[0].export())
    for table in (*tables, restored.table("t", Order)):
        assert table["x"] == tables[0]["x"]
        assert in_order(table["x"]) == in_order(order_of(numbers))


@pytest.mark.parametrize("seed", SEEDS)
def test_equal_assignments_give_the_assigned_record(seed):
    rng = Random(seed)
    old, new = (order_of(sorted(rng.sample(range(1, 12), rng.randrange(8)))) for _ in range(2))
    _, tables = merged(old, new, new)
    assert [table["x"] for table in tables] == [new, new]


def test_an_edit_keeps_the_repeats_of_all_lists_in_its_field_hidden():
    docs, (ann, bob) = merged(order_of([1]), order_of([1, 2]), order_of([1, 2, 3]))
    expected = order_of([1, 2, 3])
    assert ann["x"] == expected
    for table, change in (ann, lambda order: order.groups["up"].remove(2)), (bob, lambda order: order.lines.pop(1)):
        with table.edit("x") as order:
            change(order)
        change(expected)
    sync(*docs)
    assert ann["x"] == bob["x"] == expected


def test_an_assignment_keeps_a_concurrent_edit_that_adds_the_same_item():
    docs, (ann, bob) = tables_with(Order(words=["cake"]))
    ann["x"] = Order(words=["cake", "tea"])
    with bob.edit("x") as order:
        order.words.append("tea")
    sync(*docs)
    assert ann["x"].words == ["cake", "tea", "tea"]


@pytest.mark.parametrize(
    ("base", "one", "other", "expected"),
    [("abc", "xbc", "axc", "xxc"), ("a", "aa", "ab", "aab")],
    ids=["one value in two slots", "an assigned repeat"],
)
def test_repeats_that_the_writers_meant_stay(base, one, other, expected):
    _, (ann, _) = merged(*(Order(words=list(words)) for words in (base, one, other)))
    assert ann["x"].words == list(expected)


@pytest.mark.usefixtures("small_blocks")
def test_a_record_in_a_block_shows_no_repeats():
    (doc, _), (table, _) = merged(Order(words=["a"]), Order(words=["a", "b"]), Order(words=["a", "b"]))
    table.update({f"other {number}": Order() for number in range(40)})
    Disk().compact(doc)
    assert table["x"].words == ["a", "b"]


def test_the_first_assignments_of_a_default_lose_no_item():
    clock = count(1 << 41)
    docs = [Document(actor, clock.__next__) for actor in ("bob", "ann")]
    bob, ann = (doc.table("t", Order) for doc in docs)
    for table in (bob, ann):
        table.defaults({"x": Order(lines=[Line(1, ["new"])])})
        table["x"] = Order(lines=[Line(1, [])])
    send(*reversed(docs))
    with bob.edit("x") as order:
        order.lines.append(Line(2))
    sync(*docs)
    assert bob["x"].lines == ann["x"].lines == [Line(1), Line(2)]
