"""``Table.keys`` behaves like the keys of a dict that was copied at the call, but copies only if it has to."""

import copy
import operator
import os
import pickle
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, make_dataclass
from random import Random

import pytest

from gossamer import Node
from gossamer.crdt import Document
from gossamer.crdt.mirror.index import mirror_of
from gossamer.crdt.mirror.index_models import MODELS_MAX
from gossamer.crdt.mirror.mirror_table import MirrorTable
from tests.crdt.models import send

IDS = [*map(str, range(20)), "ä", "a\0b", ""]
ACTIONS = ["keys", "keys", "loop", "put", "delete", "damage", "index", "models", "close", "fail", "join"]
OPERATORS = [
    operator.eq,
    operator.ne,
    operator.le,
    operator.gt,
    operator.and_,
    operator.or_,
    operator.sub,
    operator.xor,
]


@dataclass
class Item:
    units: int


def outcome(function, *args):
    try:
        return function(*args)
    except TypeError:
        return TypeError


def require_alike(rng, view, keys):
    probe = rng.choice([*IDS, "absent", "\ud800", 1, None, []])
    other = rng.choice([set, list, lambda ids: dict.fromkeys(ids).keys()])(rng.choice([keys, rng.sample(IDS, 3)]))
    operate = rng.choice(OPERATORS)
    uses = [
        lambda it: probe in it,
        lambda it: next(iter(it), None),
        lambda it: [*reversed(it)],
        lambda it: operate(it, other),
        lambda it: operate(other, it),
        lambda it: it.isdisjoint(other),
        *(len, bool, list, repr, hash),
    ]
    use = rng.choice(uses)
    assert outcome(use, view) == outcome(use, keys)


@pytest.mark.usefixtures("small_blocks")
@pytest.mark.parametrize("seed", [*range(20), *(pytest.param(seed, marks=pytest.mark.soak) for seed in range(20, 200))])
def test_keys_and_iterators_keep_the_ids_of_their_moment(seed):
    rng = Random(seed)
    doc = Document("a")
    items = doc.table("items", Item)
    items.update({id: Item(0) for id in IDS[:12]})
    present = {*IDS[:12]}
    views = []
    loops = []
    for _ in range(60):
        id = rng.choice(IDS)
        match rng.choice(ACTIONS):
            case "keys":
                views.append((items.keys(), dict.fromkeys(sorted(present)).keys()))
            case "loop":
                loops.append((iter(items), iter(sorted(present))))
            case "put":
                items[id] = Item(1)
                present.add(id)
            case "delete" if id in items:
                del items[id]
                present.discard(id)
            case "damage" if id in items:
                doc.map("items").map(id)["units"] = "many"
            case "index":
                len(doc.table("items", Item, index="units"))
            case "models":  # which push out the columns of ``Item``
                for number in range(MODELS_MAX):
                    len(doc.table("items", make_dataclass("Item", [("units", int, number)])))
            case "close" if mirror_of(doc):
                mirror_of(doc).close(is_intact=True)
            case "fail" if mirror_of(doc):  # as on a full disk, SQLite undoes what was not committed
                mirror_of(doc).database.connection.rollback()
                mirror_of(doc).close()
            case "join":
                peer = Document(f"peer-{rng.random()}")
                send(doc, peer, by_snapshot=True)
                peer.table("items", Item)[id] = Item(2)
                send(peer, doc, by_snapshot=True)
                present.add(id)
        if views:
            require_alike(rng, *rng.choice(views[-3:]))
        if loops:
            loop, expected = rng.choice(loops[-2:])
            assert next(loop, None) == next(expected, None)


def test_a_look_at_the_keys_of_a_node_reads_few_ids_and_outlasts_the_node(monkeypatch):
    limits = []
    ids = MirrorTable.ids
    monkeypatch.setattr(MirrorTable, "ids", lambda table, limit=-1: limits.append(limit) or ids(table, limit))
    with Node(listen="127.0.0.1:0", discovery=False) as node:
        items = node.table("items", Item)
        items.update({f"{number:03}": Item(number) for number in range(500)})
        for number in range(500, 505):
            assert f"{number}" not in items.keys()  # noqa: SIM118
            items[f"{number}"] = Item(number)
            assert len(items.keys()) == number + 1
            assert next(iter(items)) == "000"
        assert -1 not in limits
        kept = items.keys()
        items.clear()
    assert len([*kept]) == 505


def test_many_lookups_in_one_result_end_up_in_a_copy(monkeypatch):
    asked = []
    has_row = MirrorTable.has_row
    monkeypatch.setattr(MirrorTable, "has_row", lambda table, id: asked.append(id) or has_row(table, id))
    items = Document("a").table("items", Item)
    items.update({f"{number}": Item(number) for number in range(800)})
    keys = items.keys()
    assert sum(f"{number}" in keys for number in range(5000)) == 800
    assert 0 < len(asked) <= 100


@pytest.mark.posix
@pytest.mark.filterwarnings("ignore:.*multi-threaded.*fork")
@pytest.mark.parametrize("is_written", [False, True])
def test_a_forked_child_sees_the_keys_of_their_moment(tmp_path, is_written):
    ids = [f"{number:04}" for number in range(2000)]
    with Node(data=tmp_path, listen="127.0.0.1:0", discovery=False) as node:
        node.table("items", Item).update(dict.fromkeys(ids, Item(0)))
    with Node(data=tmp_path, listen="127.0.0.1:0", discovery=False) as node:
        items = node.table("items", Item)
        keys = items.keys()
        if is_written:
            items["new"] = Item(1)
            del items["0001"]
        if (child := os.fork()) == 0:
            try:
                os._exit("new" in keys or [*keys] != ids)
            finally:
                os._exit(2)
        assert os.waitpid(child, 0)[1] == 0


def test_threads_share_an_iterator_and_a_copy_continues_at_its_place():
    items = Document("a").table("items", Item)
    ids = [f"{number:04}" for number in range(3000)]
    items.update(dict.fromkeys(ids, Item(0)))
    loop = iter(items)
    next(loop)
    assert operator.length_hint(loop) == 2999
    assert [*copy.copy(loop)] == [*pickle.loads(pickle.dumps(loop))] == ids[1:]
    shared = iter(items)
    with ThreadPoolExecutor(4) as pool:
        assert sorted(id for part in pool.map(list, [shared] * 4) for id in part) == ids


@pytest.mark.posix
@pytest.mark.filterwarnings("ignore:.*multi-threaded.*fork")
def test_a_forked_child_needs_no_lock_of_its_parent_for_the_keys():
    doc = Document("a")
    doc.table("items", Item).update({f"{number}": Item(0) for number in range(100)})
    keys = doc.table("items", Item).keys()
    if (child := os.fork()) == 0:
        try:
            mirror_of(doc).lock = None
            os._exit(len([*keys]) != 100)
        finally:
            os._exit(2)
    assert os.waitpid(child, 0)[1] == 0
