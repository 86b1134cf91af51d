"""A mesh with members of the previous release converges during and after its upgrade.

The nodes are real, and collect garbage four times a second. Each edit is repeated in a plain document, which says what
a node must show.
"""

import json
import os
import subprocess
import sys
from contextlib import ExitStack, contextmanager
from random import Random

import pytest

from tests.mesh.state.merges.oracle import Oracle
from tests.released.checks import HERE
from tests.released.merges_node import SEQUENCES, perform, view
from tests.released.test_going_back import WAIT_S, until

pytestmark = [pytest.mark.released, pytest.mark.previous, pytest.mark.timeout(900)]

NAMES = ("ann", "bob", "cy")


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
        assert shown == view(plain), f"{name} differs from a plain merge"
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
        perform(plain, *made["edit"])
        self.oracle.record(made["actor"], made["count"], before)

    def work(self, rounds=8):
        for _ in range(rounds):
            for name in self.processes:
                self.repeat(name, self.ask(name, "edit_randomly", self.rng.random(), self.new(3)))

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


@pytest.fixture
def mesh(tmp_path, previous_python):
    """Three nodes of the previous release, which have edited and removed."""
    with ExitStack() as exits:
        mesh = Mesh(tmp_path, exits, previous_python)
        for name in NAMES:
            mesh.start(name, is_old=True)
        for name in NAMES:
            mesh.ask(name, "meet", len(NAMES))
        for key in SEQUENCES:
            mesh.edit("ann", "splice", key, None, 0, mesh.new(8))
        mesh.agree()
        mesh.leave_marks("ann", "kept")
        mesh.work(2)
        mesh.agree()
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
    mesh.work(3)
    mesh.agree()


def test_nodes_are_upgraded_in_turn_while_all_edit(mesh):
    for name in NAMES:
        with mesh.cut_off(name):
            mesh.work()
            mesh.upgrade(name)
            mesh.work()
        mesh.work()
        mesh.agree()
    continue_after_the_upgrade(mesh)


@pytest.mark.parametrize("returns_upgraded", [False, True], ids=["it returns as it was", "it returns upgraded"])
def test_the_last_old_member_edits_records_while_it_is_away_and_the_others_delete_them(mesh, returns_upgraded):
    old, first, second = NAMES
    records = ("0 expired", "deleted")  # the first sorts before all other ids
    for name in (first, second):
        mesh.upgrade(name)
        mesh.work(4)

    for record in records:
        mesh.leave_marks(first, record)
    mesh.agree()

    with mesh.cut_off(old):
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
        mesh.upgrade(old)
    continue_after_the_upgrade(mesh)
