"""A mesh with members of the previous release converges during and after its upgrade, also while one of them purges.

The nodes are real, and collect garbage four times a second. The member with the lowest id leads that. Each edit is
repeated in a plain document, which says what a node must contain. It does not say in which order: beside a member that
purges, an insertion avoids tombstones. Instead, two items must never change their order, on any node.
"""

import json
import os
import subprocess
import sys
from contextlib import ExitStack, contextmanager, nullcontext
from itertools import combinations
from random import Random
from unittest.mock import patch

import pytest

from tests.mesh.state.merges.oracle import Oracle
from tests.released.checks import HERE
from tests.released.merges_node import SEQUENCES, perform, view
from tests.released.test_going_back import WAIT_S, until

pytestmark = [pytest.mark.released, pytest.mark.previous, pytest.mark.timeout(900)]

NAMES = ("ann", "bob", "cy")
KEYS = (*SEQUENCES, "counters", "set", "orders")


def contents(shown):
    """Return ``shown`` without the order of its texts and lists."""
    orders = {
        id: (order["count"], sorted(order["remark"]), sorted(order["stops"])) for id, order in shown["orders"].items()
    }
    return {**shown, **{key: sorted(shown[key]) for key in SEQUENCES}, "orders": orders}


class Mesh:
    """The running nodes. Each state that one of them reports is checked."""

    def __init__(self, folder, exits, previous_python):
        self.folder = folder
        self.exits = exits
        self.previous_python = previous_python
        self.processes = {}
        self.identities = {}
        self.rng = Random(0)
        self.oracle = Oracle()
        self.characters = 0  # how many were used
        self.states = {}  # the digest and the values, by clock
        self.pairs = set()  # the items that were shown, with the first before the second

    # -- nodes

    def start(self, name, *, is_old):
        addresses = [address for other in self.processes for address in self.identities[other]["addresses"]]
        environment = {key: value for key, value in os.environ.items() if not key.startswith("GOSSAMER_")}
        environment |= {"XDG_STATE_HOME": str(self.folder), "PYTHONPATH": "" if is_old else str(HERE.parents[1])}
        process = subprocess.Popen(
            [self.previous_python if is_old else sys.executable, HERE / "merges_node.py", name, *addresses],
            cwd=self.folder,
            env=environment,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        )
        self.processes[name] = self.exits.enter_context(process)
        self.exits.callback(process.kill)
        self.identities[name] = self.ask(name, "identity")
        if is_old:
            self.ask(name, "observe_collection")

    def stop(self, name):
        process = self.processes.pop(name)
        process.stdin.close()
        assert process.wait(WAIT_S) == 0

    def upgrade(self, name):
        self.stop(name)
        self.start(name, is_old=False)

    def ask(self, name, *call):
        process = self.processes[name]
        print(json.dumps(call), file=process.stdin, flush=True)
        answer = process.stdout.readline()
        assert answer, f"{name} has ended during {call[0]}"
        return json.loads(answer)

    def by_rank(self):
        """Return the names of the nodes, beginning with the one that leads garbage collection."""
        return sorted(self.processes, key=lambda name: self.identities[name]["id"])

    @contextmanager
    def cut_off(self, name):
        """Let the others refuse ``name``, also after its restart."""
        others = [other for other in self.processes if other != name]
        for other in others:
            self.ask(other, "cut", self.identities[name]["id"])
        yield
        assert self.state(name)["clock"] != self.state(others[0])["clock"], "the partition had no effect"
        for other in others:
            self.ask(other, "heal")

    # -- checks

    def state(self, name):
        state = self.ask(name, "state")
        self.check(name, state, "reader")
        return state

    def check(self, name, state, actor):
        """Check a state of the node ``name``, and return the plain document of ``actor`` with the same edits."""
        assert state["trouble"] == [], name
        shown = state["shown"]
        found = state["digest"], shown
        assert self.states.setdefault(frozenset(state["clock"].items()), found) == found, f"{name} has diverged"
        plain = self.oracle.document(actor, state["clock"])
        assert contents(shown) == contents(view(plain)), f"{name} differs from a plain merge"
        for key in SEQUENCES:
            pairs = set(combinations(shown[key], 2))
            swapped = sorted((first, second) for first, second in pairs if (second, first) in self.pairs)
            assert swapped == [], f"{name} has reordered the {key}"
            self.pairs |= pairs
        return plain

    def agree(self):
        """Wait until all nodes have every edit and the same clock, and so the same digest and values."""

        def is_agreed():
            first, *others = (self.state(name)["clock"] for name in self.processes)
            return len(self.oracle.included(first)) == len(self.oracle.edits) and all(map(first.__eq__, others))

        until(is_agreed)

    # -- edits

    def new(self, count):
        """Return characters that no other edit writes."""
        self.characters += count
        return "".join(chr(0x4E00 + number) for number in range(self.characters - count, self.characters))

    def edit(self, name, *edit):
        self.repeat(name, self.ask(name, "edit", *edit))

    def repeat(self, name, made):
        plain = self.check(name, made["before"], made["actor"])
        before = plain.clock
        # Beside an old member, an edit lacks the mark that hides it if it races `expire`.
        with patch("gossamer.crdt.tables.writing.mark_edit") if made["is_beside_old"] else nullcontext():
            perform(plain, *made["edit"])
        self.oracle.record(made["actor"], made["count"], before)

    def work(self, rounds=8):
        for _ in range(rounds):
            for name in self.processes:
                self.repeat(name, self.ask(name, "edit_randomly", self.rng.random(), self.new(3)))

    def answer(self, leader):
        """Let each other node write directly after ``leader``, which answers its barrier. Return whether all have."""
        others = [name for name in self.processes if name != leader]
        for name in others:
            self.agree()
            self.edit(leader, "increment", "answers", 1)
            self.agree()
            self.edit(name, "increment", "answers", 1)
        self.agree()
        return self.ask(leader, "has_answers", [self.identities[name]["actor"] for name in others])

    def leave_marks(self, name, record):
        """Remove something of each type, which no other edit touches."""
        item = self.new(1)
        for key in SEQUENCES:
            self.edit(name, "splice", key, None, 0, item)
            self.edit(name, "splice", key, item, 0, "")
        for edit in (("increment", record, 1), ("reset", record), ("add", record), ("discard", record)):
            self.edit(name, *edit)
        items = self.new(5)
        self.edit(name, "store", record, items)
        for verb in ("stops", "remark"):
            self.edit(name, verb, record, items[2], 0, "")
            self.edit(name, verb, record, None, 2, self.new(1))

    def work_until_purged(self, leader, remover):
        """Edit on all nodes, until ``leader`` has discarded marks under every key."""
        earlier = len(self.ask(leader, "discards"))
        self.leave_marks(remover, f"kept {len(self.oracle.edits)}")

        def is_purged():
            self.work(1)
            self.answer(leader)
            paths = " ".join(self.ask(leader, "discards")[earlier:])
            return all(repr(key) in paths for key in KEYS)

        until(is_purged)


@pytest.fixture
def mesh(tmp_path, previous_python):
    """Three nodes of the previous release, which have edited and purged."""
    with ExitStack() as exits:
        mesh = Mesh(tmp_path, exits, previous_python)
        for name in NAMES:
            mesh.start(name, is_old=True)
        for name in NAMES:
            mesh.ask(name, "meet", len(NAMES))
        for key in SEQUENCES:
            mesh.edit("ann", "splice", key, None, 0, mesh.new(8))
        for name in NAMES:
            mesh.edit(name, "increment", "answers", 1)  # the previous release does not wait for unknown writers
        mesh.agree()
        mesh.work_until_purged(mesh.by_rank()[0], "ann")
        yield mesh


def continue_after_the_upgrade(mesh):
    """Edit on both sides of a partition. Then a node starts again, and another one joins."""
    mesh.agree()
    with mesh.cut_off("ann"):
        mesh.work()
    mesh.agree()
    mesh.stop("bob")
    mesh.work()
    mesh.start("bob", is_old=False)
    mesh.start("dee", is_old=False)
    mesh.agree()  # an edit in the midst of its first fetch could lose its place to a purge in the old logs
    mesh.work(3)
    mesh.agree()


@pytest.mark.parametrize("is_leader_last", [True, False], ids=["the leader last", "the leader first"])
def test_nodes_are_upgraded_in_turn_while_all_edit(mesh, is_leader_last):
    ranked = mesh.by_rank()
    leader = ranked[0]
    for name in reversed(ranked) if is_leader_last else ranked:
        with mesh.cut_off(name):
            mesh.work()
            mesh.upgrade(name)
            mesh.work()
        mesh.work()
        mesh.agree()
        if is_leader_last and name != leader:
            mesh.work_until_purged(leader, name)
    continue_after_the_upgrade(mesh)


@pytest.mark.parametrize("returns_upgraded", [False, True], ids=["it returns as it was", "it returns upgraded"])
def test_the_last_old_member_purges_records_while_it_is_away_and_the_others_delete_them(mesh, returns_upgraded):
    old, first, second = mesh.by_rank()
    records = ("0 expired", "deleted")  # the first sorts before all other ids
    for name in (first, second):
        mesh.upgrade(name)
        mesh.work(4)

    # The old member asks whether it may purge, and gets all answers. It acts on them only when it is cut off.
    mesh.ask(old, "hold")
    for record in records:
        mesh.leave_marks(first, record)
    until(lambda: mesh.answer(old))  # so that an earlier round can end
    mesh.ask(old, "release", True)
    until(lambda: mesh.ask(old, "is_held"))
    until(lambda: mesh.answer(old))
    earlier = len(mesh.ask(old, "discards"))

    with mesh.cut_off(old):
        mesh.ask(old, "release", False)
        until(lambda: all(repr(record) in " ".join(mesh.ask(old, "discards")[earlier:]) for record in records))
        for record in records:
            for at in (0, 2, 3, 9):
                mesh.edit(old, "stops", record, None, at, mesh.new(1))
                mesh.edit(old, "remark", record, None, at, mesh.new(1))
            mesh.edit(old, "count", record)
        mesh.stop(old)
        mesh.upgrade(second)  # after this restart, it knows of the old member only from its disk
        mesh.ask(second, "cut", mesh.identities[old]["id"])
        mesh.edit(first, "expire", records[0])
        mesh.edit(second, "delete", records[1])
        for record in records:
            mesh.edit(second if record == "deleted" else first, "store", record, mesh.new(3))
        mesh.work()
        mesh.start(old, is_old=not returns_upgraded)
        mesh.work()
    mesh.work()
    mesh.agree()
    if not returns_upgraded:
        mesh.work_until_purged(old, first)
        mesh.upgrade(old)
    continue_after_the_upgrade(mesh)
