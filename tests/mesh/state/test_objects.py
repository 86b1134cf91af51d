"""Objects in lists between nodes: written on both, watched, kept over a restart, named when they were lost."""

from __future__ import annotations

from gossamer.crdt import Counter, Map
from gossamer.mesh.state.base import records
from tests import inside
from tests.mesh.state.harness import Peer, Table, slot_of


def test_two_nodes_write_in_one_object_of_a_list_and_keep_it() -> None:
    table = Table()
    a, b = Peer(table, "a"), Peer(table, "b")
    table.link_all()
    task = a.space().list("todo").append(Map)
    task["title"] = "sweep"
    table.env.run_for(0.1)
    watch = a.space().watch("todo")
    b.space().list("todo").map(0)["who"] = "b"
    b.space().list("todo").insert(0, Counter).increment(2)
    task["done"] = True
    table.env.run_for(0.1)
    assert a.space().value == b.space().value == {"todo": [2, {"done": True, "title": "sweep", "who": "b"}]}
    assert a.space().digest() == b.space().digest()
    seen = [(each.key, each.path, each.value) for each in inside.events(watch).values()]
    assert (("todo", (1, "who"), "b") in seen) and (("todo", (0, "done"), True) in seen)
    a.crash()
    again = Peer(table, "a", disk=a.disk)
    table.link_all()
    again.space().list("todo").move(0, 1)
    again.space().list("todo").map(0)["title"] = "mop"
    table.env.run_for(0.1)
    assert b.space().value == {"todo": [{"done": True, "title": "mop", "who": "b"}, 2]}


def test_a_lost_write_in_an_object_is_named_with_the_element() -> None:
    table = Table()
    a, b = Peer(table, "a"), Peer(table, "b")
    table.link_all()
    b.space().list("todo").append(Map)
    table.env.run_for(0.1)
    table.isolate(a)
    for at in range(3):
        a.space().list("todo").map(0)["n"] = at
        table.env.run_for(0.01)
    a.crash()
    a.disk.damage(records.FRAMES, records.frame_key(slot_of(a), 1))
    again = Peer(table, "a", disk=a.disk)
    lost = again.space().rejected_writes()
    assert [(each.path, each.type, each.fields) for each in lost] == [
        (("todo", (str(slot_of(b).origin), 1, 0), "n"), "register", {"value": at}) for at in (1, 2)
    ]
