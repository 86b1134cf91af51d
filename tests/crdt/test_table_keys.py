"""``Table.keys`` behaves like the keys of a dict that was copied at the call, but copies only if it has to."""

import operator
from dataclasses import dataclass, make_dataclass
from random import Random

import pytest

from crdt.tables.index import MODELS_MAX, mirror_of
from crdt.tables.mirror_table import MirrorTable
from gossamer import Node
from gossamer.crdt import Document
from tests.crdt.models import send

IDS = [*map(str, range(20)), "ä", "a\0b", ""]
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
    valid = {*IDS[:12]}
    views = []
    loops = []
    for _ in range(60):
        id = rng.choice(IDS)
        match rng.choice(["keys", "keys", "loop", "put", "delete", "damage", "index", "models", "close", "join"]):
            case "keys":
                views.append((items.keys(), dict.fromkeys(sorted(valid)).keys()))
            case "loop":
                loops.append((iter(items), iter(sorted(valid))))
            case "put":
                items[id] = Item(1)
                valid.add(id)
            case "delete" if id in items:
                del items[id]
                valid.discard(id)
            case "damage" if id in items:
                doc.map("items").map(id)["units"] = "many"
                valid.discard(id)
            case "index":
                len(doc.table("items", Item, index="units"))
            case "models":  # which push out the index of ``Item``
                for _ in range(MODELS_MAX):
                    len(doc.table("items", make_dataclass("Item", [("units", int)])))
            case "close" if mirror_of(doc):
                mirror_of(doc).close()
            case "join":
                peer = Document(f"peer-{rng.random()}")
                send(doc, peer, by_snapshot=True)
                peer.table("items", Item)[id] = Item(2)
                send(peer, doc, by_snapshot=True)
                valid.add(id)
        if views:
            require_alike(rng, *rng.choice(views[-3:]))
        if loops:
            loop, expected = rng.choice(loops[-2:])
            assert next(loop, None) == next(expected, None)


def test_a_look_at_the_keys_of_a_node_reads_few_ids_and_outlasts_the_node(monkeypatch):
    limits = []
    ids = MirrorTable.ids
    monkeypatch.setattr(MirrorTable, "ids", lambda *args, limit=None: limits.append(limit) or ids(*args, limit=limit))
    with Node(listen="127.0.0.1:0", discovery=False) as node:
        items = node.table("items", Item)
        items.update({f"{number:03}": Item(number) for number in range(500)})
        for number in range(500, 505):
            assert f"{number}" not in items.keys()  # noqa: SIM118
            items[f"{number}"] = Item(number)
            assert len(items.keys()) == number + 1
            assert next(iter(items)) == "000"
        assert None not in limits
        kept = items.keys()
        items.clear()
    assert len([*kept]) == 505
