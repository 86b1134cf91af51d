"""A reader sees whole batches and its own writes, and a loop over a large table needs little memory."""

import subprocess
import sys
import tracemalloc
from contextlib import ExitStack
from dataclasses import dataclass
from random import Random

import pytest

from gossamer import Client, ControlSocket, Node
from tests.test_docs import ROOT

LOCAL = {"listen": "127.0.0.1:0", "discovery": False}
ACCOUNTS = "abcdef"
TRANSFERS = 150
BOTH_TOTALS = "SELECT (SELECT sum(cents) FROM accounts) + (SELECT sum(cents) FROM tills) AS cents"


@dataclass
class Account:
    cents: int = 0
    note: str = ""


@dataclass
class CheckedAccount(Account):
    """A query of it takes several statements, since it converts some records."""

    def __post_init__(self):
        self.note = self.note.lower()


def transfer(data, seed):
    """In each batch, the accounts of a table add up to the opposite of the one till, which counts the batches."""
    rng = Random(seed)
    with Client(data=data) as client:
        accounts, tills = client.table("accounts", Account), client.table("tills", Account)
        for number in range(1, TRANSFERS + 1):
            amounts = [rng.randrange(99) for _ in ACCOUNTS[1:]]
            with client.batch() as batch:
                for id, cents in zip(ACCOUNTS, [-number - sum(amounts), *amounts], strict=True):
                    batch.put(accounts, id, Account(cents, f"{rng.choice('nN')}{number}"))
                batch.put(tills, "till", Account(number))


def read_whole_batches(rng, place, model, seen):
    """Return the number of a batch that it has read, which is at least ``seen``."""
    accounts = place.table("accounts", model)
    place.table("tills", Account)
    records = rng.choice([accounts.select(order="note").values(), accounts.values()])
    (number,) = {int(record.note[1:]) for record in records}
    assert sum(record.cents for record in records) == -number
    assert seen <= number <= -accounts.sum("cents")
    assert place.sql(BOTH_TOTALS) == [{"cents": 0}]
    return number


@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.soak) for seed in range(1, 20))])
def test_a_reader_sees_whole_batches_and_its_own_writes(tmp_path, seed):
    rng = Random(seed)
    with ExitStack() as exits:
        node = exits.enter_context(Node(data=tmp_path, extensions=[ControlSocket], **LOCAL))
        node.table("accounts", Account).update(dict.fromkeys(ACCOUNTS, Account(0, "n0")))
        node.table("tills", Account)["till"] = Account()
        places = [node, exits.enter_context(Client(data=tmp_path)), exits.enter_context(Client(node.addresses))]
        program = f"import sys, {__name__} as test; test.transfer(sys.argv[1], {seed})"
        writer = exits.enter_context(subprocess.Popen([sys.executable, "-c", program, tmp_path], cwd=ROOT))
        exits.callback(writer.kill)
        seen = 0
        while seen < TRANSFERS:
            assert not writer.poll()
            place = rng.choice(places)
            model = rng.choice([Account, CheckedAccount])
            seen = read_whole_batches(rng, place, model, seen)
            if rng.random() < 0.2:
                own = place.table("own", Account)
                own["latest"] = written = Account(rng.getrandbits(60))
                assert own["latest"] == written and own.sum("cents") == written.cents
                assert place.sql("SELECT cents FROM own") == [{"cents": written.cents}]
        assert writer.wait() == 0


@pytest.mark.slow
def test_a_loop_over_many_records_needs_little_memory(tmp_path):
    count = 100_000  # with 50 MB of notes
    with ExitStack() as exits:
        node = exits.enter_context(Node(data=tmp_path, extensions=[ControlSocket], **LOCAL))
        for first in range(0, count, 10_000):
            numbers = range(first, first + 10_000)
            node.table("accounts", Account).update({f"{it:06}": Account(1, f"{it:500}") for it in numbers})
    with ExitStack() as exits:
        node = exits.enter_context(Node(data=tmp_path, extensions=[ControlSocket], **LOCAL))
        for place in (node, exits.enter_context(Client(data=tmp_path)), exits.enter_context(Client(node.addresses))):
            accounts = place.table("accounts", Account)
            assert len(accounts) == count
            tracemalloc.start()
            try:
                assert sum(account.cents for account in accounts.values()) == count
                assert sum(1 for _ in accounts) == count
                _, peak = tracemalloc.get_traced_memory()
            finally:
                tracemalloc.stop()
            assert peak < 25 << 20, place
