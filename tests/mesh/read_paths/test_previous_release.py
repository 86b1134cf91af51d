"""During a rolling upgrade, a client reads the tables of a member that runs the other release."""

import os
import pickle
import subprocess
import sys
from contextlib import ExitStack, contextmanager
from dataclasses import make_dataclass
from datetime import date
from random import Random

import pytest

from gossamer import Client, Node, Range
from tests.mesh.read_paths.oracle import STORED, Oracle
from tests.mesh.read_paths.other_release import SECRET, probe_of
from tests.mesh.read_paths.places import Place
from tests.released.checks import run
from tests.released.conftest import previous_python as previous_python
from tests.test_docs import ROOT

pytestmark = [pytest.mark.released, pytest.mark.previous]

# The checkout is last on the path, so that only the tests come from there.
PROGRAM = f"""
import runpy, sys
sys.path.append({str(ROOT)!r})
runpy.run_module("{__package__}.other_release", run_name="__main__")
"""


@contextmanager
def earlier(python, folder, *arguments):
    environment = os.environ | {"PYTHONPATH": "", "XDG_STATE_HOME": str(folder)}
    options = {"cwd": folder, "env": environment, "stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen([python, "-c", PROGRAM, *arguments], **options) as process:
        try:
            yield process
        finally:
            process.kill()


def send(process, value):
    pickle.dump(value, process.stdin)
    process.stdin.flush()


def drawn_records(rng):
    share = rng.choice([0, 0, 0.1])
    values = {name: STORED[name] if rng.random() < 0.3 else STORED[name][:-1] for name in STORED}
    return {
        f"r{number}": {name: rng.choice(values[name]) for name in STORED if name == "note" or rng.random() >= share}
        for number in range(rng.choice([3, 20, 100]))
    }


@pytest.mark.parametrize("seed", range(3))
def test_a_client_reads_from_an_earlier_member(tmp_path, previous_python, seed):
    rng = Random(seed)
    stored = drawn_records(rng)
    with ExitStack() as exits:
        member = exits.enter_context(earlier(previous_python, tmp_path, "member"))
        place = Place(exits.enter_context(Client(pickle.load(member.stdout), secret=SECRET)))
        place.call("put", stored)
        for number in rng.sample(range(10_000), 40):
            probe = probe_of(number, stored)
            oracle = Oracle(probe, stored)
            for read, outcome in place.call("read", probe).items():
                assert outcome == oracle.expected(read), (read, probe, stored)


def test_records_that_lack_a_new_field_count_once_through_an_earlier_member(tmp_path, previous_python):
    day = date(2027, 1, 1)
    old = make_dataclass("Sale", [("cents", int)])
    new = make_dataclass("Sale", [("cents", int), ("day", date, day)], namespace={"__post_init__": lambda _: None})
    with (
        earlier(previous_python, tmp_path, "member") as member,
        Client(pickle.load(member.stdout), secret=SECRET) as client,
    ):
        client.table("sales", old).update(dict.fromkeys("abc", old(5)))
        sales = client.table("sales", new)
        for where in ({"day": day}, {"day": Range(day, None)}):
            assert (sales.count(where), sales.sum("cents", where), len(sales.select(where))) == (3, 15, 3)


@pytest.mark.parametrize("seed", range(3))
def test_an_earlier_client_gets_the_answers_of_its_own_release(tmp_path, previous_python, seed):
    rng = Random(seed)
    stored = drawn_records(rng)
    with ExitStack() as exits:
        old = exits.enter_context(earlier(previous_python, tmp_path, "member"))
        new = exits.enter_context(Node(data=tmp_path / "data", listen="127.0.0.1:0", discovery=False, secret=SECRET))
        addresses = (pickle.load(old.stdout), new.addresses[0])
        clients = [exits.enter_context(earlier(previous_python, tmp_path, "client", it)) for it in addresses]
        for client in clients:
            send(client, stored)
        for number in rng.sample(range(10_000), 40):
            probe = probe_of(number, stored)
            for client in clients:
                send(client, number)
            before, after = (pickle.load(client.stdout) for client in clients)
            assert before == after, (probe, stored)


# A client of 0.9 wraps the writes of a table with ``unique``, and has other tags for a table with a trash.
EARLIER_WRITES = f"""
import dataclasses, sys
from gossamer import Client, Duplicate

User = dataclasses.make_dataclass("User", [("email", str)])
with Client(sys.argv[1], secret={SECRET!r}) as client:
    users = client.table("users", User, unique="email")
    users["ann"] = User("a")
    try:
        users["bob"] = User("a")
    except Duplicate:
        print(*users)
    notes = client.table("notes", User, trash=True)
    notes.update(dict.fromkeys("ab", User("n")))
    del notes["a"]
    with client.batch() as batch:
        batch.delete(notes, "b")
    print(*notes.deleted())
"""


@pytest.mark.parametrize("is_client_earlier", [True, False], ids=["an earlier client", "an earlier member"])
def test_unique_fields_and_the_trash_work_between_releases(tmp_path, previous_python, is_client_earlier):
    with ExitStack() as exits:
        if is_client_earlier:
            address = exits.enter_context(Node(listen="127.0.0.1:0", discovery=False, secret=SECRET)).addresses[0]
        else:
            address = pickle.load(exits.enter_context(earlier(previous_python, tmp_path, "member")).stdout)
        python = previous_python if is_client_earlier else sys.executable
        assert run(python, "-c", EARLIER_WRITES, address, cwd=tmp_path, python=python) == "ann\na b\n"
