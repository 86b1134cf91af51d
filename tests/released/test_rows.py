"""Real nodes of the previous release and of the checkout share large tables, in the log and in blocks."""

import json
import os
import subprocess
import sys
from contextlib import ExitStack

import pytest

from tests.released.checks import HERE
from tests.released.test_going_back import WAIT_S, until

pytestmark = [pytest.mark.released, pytest.mark.previous, pytest.mark.timeout(900)]

COUNT = 1500  # enough to be stored in blocks
FORMAT = 6  # of those blocks, in both releases


class Mesh:
    """The running nodes, and what each space should contain."""

    def __init__(self, folder, exits, previous_python):
        self.folder = folder
        self.exits = exits
        self.previous_python = previous_python
        self.processes = {}
        self.expected = {}
        self.batches = 0

    def start(self, name, *, is_old, compacts=True):
        addresses = [address for other in self.processes for address in self.ask(other, "addresses")]
        environment = {key: value for key, value in os.environ.items() if not key.startswith("GOSSAMER_")}
        environment |= {"XDG_STATE_HOME": str(self.folder), "PYTHONPATH": "" if is_old else str(HERE.parents[1])}
        python = self.previous_python if is_old else sys.executable
        process = subprocess.Popen(
            [python, HERE / "rows_node.py", name, str(compacts), *addresses],
            cwd=self.folder,
            env=environment,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        )
        self.processes[name] = self.exits.enter_context(process)
        self.exits.callback(process.kill)
        self.ask(name, "meet", len(self.processes))

    def stop(self, name):
        process = self.processes.pop(name)
        process.stdin.close()
        assert process.wait(WAIT_S) == 0

    def kill(self, name):
        process = self.processes.pop(name)
        process.kill()
        process.wait()

    def ask(self, name, *call):
        process = self.processes[name]
        print(json.dumps(call), file=process.stdin, flush=True)
        answer = process.stdout.readline()
        assert answer, f"{name} has ended during {call[0]}"
        return json.loads(answer)

    def write(self, name, count, space="main"):
        """Add records, and then edit one of them and delete another."""
        self.batches += 1
        ids = [f"{number * 7919 % count} of {self.batches}" for number in range(count)]
        sales = {id: {"till": name, "cents": cents, "note": None} for cents, id in enumerate(ids)}
        is_packed = self.ask(name, "store", space, sales)
        assert is_packed, f"{name} does not pack records, although both releases read them"
        sales[ids[0]] = {"till": "é", "cents": -1, "note": "edited"}
        self.ask(name, "store", space, {ids[0]: sales[ids[0]]})
        self.ask(name, "delete", space, [ids[1]])
        del sales[ids[1]]
        self.expected.setdefault(space, {}).update(sales)

    def await_blocks(self, name, space="main"):
        until(lambda: self.ask(name, "stored", space)["formats"] == [FORMAT])

    def agree(self, space="main"):
        until(lambda: len({self.ask(name, "digest", space) for name in self.processes}) == 1)
        for name in self.processes:
            assert self.ask(name, "read", space) == {"sales": self.expected[space], "trouble": []}


@pytest.fixture
def mesh(tmp_path, previous_python):
    with ExitStack() as exits:
        yield Mesh(tmp_path, exits, previous_python)


def test_a_member_that_was_there_from_the_start_shares_rows_and_is_upgraded(mesh):
    mesh.start("old", is_old=True)
    mesh.write("old", COUNT)
    mesh.start("new", is_old=False)
    mesh.agree()
    mesh.write("new", COUNT)
    mesh.agree()
    mesh.await_blocks("new")

    mesh.stop("old")
    mesh.write("new", 20)
    mesh.start("old", is_old=False)
    mesh.await_blocks("old")
    mesh.agree()


@pytest.mark.parametrize("compacts", [False, True], ids=["in the log", "compacted"])
@pytest.mark.parametrize("space", ["main", "partial"])
def test_a_member_joins_after_a_packed_load_and_brings_its_own_writes(mesh, space, compacts):
    mesh.start("old", is_old=True)
    mesh.write("old", COUNT)
    mesh.stop("old")
    mesh.start("new", is_old=False, compacts=compacts)
    if space == "partial":
        mesh.ask("new", "create", space, 2)
    mesh.write("new", COUNT, space)
    if compacts:
        mesh.await_blocks("new", space)
    else:
        assert not mesh.ask("new", "stored", space)["formats"]

    mesh.start("old", is_old=True)
    mesh.agree(space)
    mesh.agree()
    for name in mesh.processes:
        mesh.write(name, 20, space)
    mesh.agree(space)

    mesh.stop("new")  # so that the next one gets everything from the old release
    mesh.start("newer", is_old=False)
    mesh.agree(space)
    mesh.await_blocks("newer", space)


@pytest.mark.parametrize("is_retired", [False, True], ids=["awaited", "retired"])
def test_a_member_returns_after_a_load(mesh, is_retired):
    mesh.start("new", is_old=False)
    mesh.start("old", is_old=True)
    mesh.write("old", COUNT)
    mesh.agree()
    mesh.stop("old")
    if is_retired:
        mesh.ask("new", "retire", "old")
    floor = mesh.ask("new", "stored", "main")["floor"]
    mesh.write("new", COUNT)
    until(lambda: mesh.ask("new", "stored", "main")["floor"] > floor + COUNT)
    mesh.start("old", is_old=True)
    mesh.agree()
    mesh.write("old", 20)
    mesh.agree()


def test_a_directory_of_the_previous_release_opens_although_its_node_is_killed(mesh):
    mesh.start("till", is_old=True)
    mesh.write("till", 4 * COUNT)
    mesh.stop("till")
    for _ in range(2):
        mesh.start("till", is_old=False, compacts=False)
        mesh.kill("till")
    mesh.start("till", is_old=False, compacts=False)
    mesh.await_blocks("till")
    mesh.agree()
    mesh.start("old", is_old=True)  # an earlier digest would not do, since garbage collection advances the clock
    mesh.agree()
