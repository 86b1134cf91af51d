"""Workers that move money in transactions while their supervisor kills them. It runs for real, and in the simulator.

usage: bank_app.py START_METHOD SEED KILLS PORT

It prints what the workers were told, and what the directory has in the end.
"""

import asyncio
import json
import multiprocessing
import os
import sys
import time
from contextlib import suppress
from dataclasses import asdict, dataclass, replace
from importlib import import_module
from itertools import count
from pathlib import Path
from random import Random
from typing import Annotated

from gossamer import AnswerLost, Client, Counter, Extension, MeshUnreachable, TryAgain

SECRET = "a secret for the tests of shared folders"
NAMES = "abcd"
OPENING_BALANCE = 100
KINDS = ("node", "node", "node", "join")
POLL_S = 0.005
STALL_S = 0.15  # any length is right. This one is usually enough for a commit to be sent


@dataclass
class Account:
    balance: int


@dataclass
class Visits:
    count: Annotated[int, Counter] = 0


@dataclass
class Transfer:
    """A transaction, with all that it has read."""

    number: int
    source: str
    target: str
    amount: int
    balances: list[int]
    total: int
    visits: list[int]


class Refused(Exception):
    pass


def pause_on_demand(kind):
    """Block for as long as the supervisor wants, and return whether it did. See ``Supervisor.pause``."""
    flag = Path(f"{kind}-{os.getpid()}")
    if not flag.exists():
        return False
    report(kind)
    while flag.exists():
        time.sleep(POLL_S)
    return True


class Host(Extension):
    def start(self):
        report("host")
        self.context.spawn(self.stall_on_demand(), "stalls")

    async def stall_on_demand(self):
        while True:
            pause_on_demand("stall")
            await asyncio.sleep(4 * POLL_S)


def open_client(kind, port):
    address = f"127.0.0.1:{port}"
    if kind == "join":
        return Client(address, secret=SECRET, timeout=240).blocking()
    options = {"discovery": False, "listen": address, "extensions": [Host]}
    return Client(data="bank", node=options, secret=SECRET, timeout=240).blocking()


def report(*event):
    with Path(f"events-{os.getpid()}").open("a") as file:
        file.write(json.dumps(event) + "\n")


def events_of(pid):
    with suppress(FileNotFoundError):
        return [json.loads(line) for line in Path(f"events-{pid}").read_text().split("\n")[:-1]]
    return []


def transfer(client, rng, label):
    accounts, visits = client.table("accounts", Account), client.table("visits", Visits)
    transfers = client.table("transfers", Transfer, index="number")
    source, target = rng.sample(NAMES, 2)
    amount = rng.randint(1, 30)
    with client.transaction():
        first_visits = visits["all"].count
        last = [*transfers.select(order="-number", limit=1).values()]
        paying, paid = accounts[source], accounts[target]
        accounts.save(source, replace(paying, balance=paying.balance - amount), base=paying)
        with suppress(Refused), accounts.edit(target):
            accounts[source] = Account(-1)
            raise Refused
        with accounts.edit(target) as account:
            account.balance += amount
        number = last[0].number + 1 if last else 1
        read = [paying.balance, paid.balance], accounts.sum("balance"), [first_visits, visits["all"].count]
        done = transfers[label] = Transfer(number, source, target, amount, *read)
        if not pause_on_demand("hold") and rng.random() < 0.1:
            raise Refused
    return done


def work(kind, port, seed):
    rng = Random(seed)
    client = open_client(kind, port)
    for step in count():
        label = f"{seed}/{step}"
        try:
            report("committed", label, asdict(transfer(client, rng, label)))
            report("visiting")
            client.table("visits", Visits).save("all", Visits(1), base=Visits(0))
            report("visited")
        except Refused:
            report("failed", label)
        except (TryAgain, AnswerLost, MeshUnreachable) as error:
            if kind != "join":
                raise
            report("failed" if isinstance(error, TryAgain) else "unknown", label)
        time.sleep(rng.random() / 20)


def open_accounts(port):
    client = open_client("node", port)
    client.table("accounts", Account).update({name: Account(OPENING_BALANCE) for name in NAMES})
    client.table("visits", Visits)["all"] = Visits()


class Supervisor:
    def __init__(self, start_method, seed, port):
        self.rng = Random(seed)
        self.port = port
        self.context = multiprocessing.get_context(start_method)
        self.events = []  # of the workers that have ended
        self.workers = {}  # each with its kind

    def start(self, kind):
        worker = self.context.Process(target=work, args=(kind, self.port, self.rng.getrandbits(48)))
        worker.start()
        self.workers[worker] = kind

    def kill(self, worker):
        worker.kill()
        worker.join()
        self.events += events_of(worker.pid)
        return self.workers.pop(worker)

    def wait_for(self, find):
        while not (found := find()):
            assert all(worker.is_alive() for worker in self.workers), "a worker has failed"
            time.sleep(10 * POLL_S)
        return found

    def having(self, event):
        return [worker for worker in self.workers if [event] in events_of(worker.pid)]

    def commits(self):
        return sum(event[0] == "committed" for worker in self.workers for event in events_of(worker.pid))

    def pause(self, worker, kind="hold"):
        """Make ``worker`` wait inside a transaction, or "stall" its node, for as long as the returned file exists."""
        flag = Path(f"{kind}-{worker.pid}")
        earlier = events_of(worker.pid).count([kind])
        flag.touch()
        self.wait_for(lambda: events_of(worker.pid).count([kind]) > earlier)
        return flag

    def kill_one(self, fault):
        goal = self.commits() + 3
        self.wait_for(lambda: self.commits() >= goal)
        [host] = self.wait_for(lambda: self.having("host"))
        guest = self.rng.choice([worker for worker in self.workers if worker is not host])
        if fault == "anyone":
            time.sleep(self.rng.random() / 20)
            kind = self.kill(self.rng.choice([*self.workers]))
        elif fault == "holder":
            holder = self.rng.choice([host, guest])
            flag = self.pause(holder)
            kind = self.kill(holder)
            flag.unlink()  # a later process may get the same id
        elif fault == "host during a block":
            flag = self.pause(guest)
            kind = self.kill(host)
            flag.unlink()
        else:
            flag = self.pause(guest)
            stall = self.pause(host, "stall")
            flag.unlink()
            time.sleep(STALL_S)
            kind = self.kill(guest)
            time.sleep(STALL_S)
            stall.unlink()
        self.start(kind)


def main(start_method, seed, kills, port):
    if start_method == "fork":  # each new worker would otherwise take seconds to import these
        import_module("gossamer.mesh.hosted_node")
        import_module("gossamer.transport.network.listener")
    supervisor = Supervisor(start_method, seed, port)
    opening = supervisor.context.Process(target=open_accounts, args=(port,))
    opening.start()
    opening.join()
    faults = ["holder", "host during a block", "holder whose commit is late", "anyone"]
    supervisor.rng.shuffle(faults)
    try:
        for kind in KINDS:
            supervisor.start(kind)
        for number in range(kills):
            supervisor.kill_one(faults[number % len(faults)])
        goal = supervisor.commits() + 3
        supervisor.wait_for(lambda: supervisor.commits() >= goal)
    finally:
        for worker in [*supervisor.workers]:
            supervisor.kill(worker)
    client = open_client("node", port)
    outcome = {
        "events": supervisor.events,
        "transfers": {id: asdict(it) for id, it in client.table("transfers", Transfer).items()},
        "balances": {id: it.balance for id, it in client.table("accounts", Account).items()},
        "visits": client.table("visits", Visits)["all"].count,
    }
    print(json.dumps(outcome))


if __name__ == "__main__":
    main(sys.argv[1], *map(int, sys.argv[2:]))
