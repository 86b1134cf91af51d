"""Two-phase commit with presumed abort (Mohan et al. 1986). If one participant commits, the other has to commit too."""

import random
from enum import Enum, auto
from functools import partial

from bench.search.bugs.plumbing import RETRY_S, Endpoint, Log, Message, now, read_records, run_faults
from gossamer.sim import World, scenario

PARTICIPANTS = ("p1", "p2")
VOTE_TIMEOUT_S = 0.5
IN_DOUBT_TIMEOUT_S = 2.0
IDLE_S = (0.3, 0.7)  # between two transactions
REFUSAL_CHANCE = 0.1  # stands for a conflict or a violated constraint


class Flaw(Enum):
    PREPARE_NOT_SYNCED = auto()
    DECISION_SENT_BEFORE_LOGGED = auto()
    PARTICIPANT_TIMES_OUT = auto()


async def coordinator(flaw: Flaw | None) -> None:
    endpoint = await Endpoint.open("coordinator")
    log = Log("coordinator.log")
    committed = {transaction for transaction, state in log.recovered if state == "committed"}
    transaction = max((transaction for transaction, _ in log.recovered), default=0)

    def send_decision(host: str, decided: int) -> None:
        endpoint.send(host, "decision", transaction=decided, state="committed" if decided in committed else "aborted")

    while True:
        deadline = now() + random.uniform(*IDLE_S)
        while message := await endpoint.receive_until(deadline):
            if message["kind"] == "inquiry":
                send_decision(message["sender"], message["transaction"])

        transaction += 1
        log.append([transaction, "begun"])  # so that no later process uses this number again
        for name in PARTICIPANTS:
            endpoint.send(name, "prepare", transaction=transaction)
        votes: dict[str, bool] = {}
        deadline = now() + VOTE_TIMEOUT_S
        while len(votes) < len(PARTICIPANTS) and (message := await endpoint.receive_until(deadline)):
            is_current = message["transaction"] == transaction
            if message["kind"] == "vote" and is_current:
                votes[message["sender"]] = message["is_prepared"]
            elif message["kind"] == "inquiry" and not is_current:
                send_decision(message["sender"], message["transaction"])

        is_commit = all(votes.get(name) for name in PARTICIPANTS)
        if is_commit:
            committed.add(transaction)
        if is_commit and flaw is not Flaw.DECISION_SENT_BEFORE_LOGGED:
            log.append([transaction, "committed"])
        for name in PARTICIPANTS:
            send_decision(name, transaction)
        if is_commit and flaw is Flaw.DECISION_SENT_BEFORE_LOGGED:
            log.append([transaction, "committed"])


async def participant(name: str, flaw: Flaw | None) -> None:
    endpoint = await Endpoint.open(name)
    log = Log("participant.log")
    states: dict[int, str] = dict(log.recovered)
    in_doubt_since = {transaction: now() for transaction, state in states.items() if state == "prepared"}

    def finish(transaction: int, state: str) -> None:
        log.append([transaction, state])
        states[transaction] = state
        in_doubt_since.pop(transaction, None)

    def on_message(message: Message) -> None:
        transaction = message["transaction"]
        if message["kind"] == "decision":
            if transaction in in_doubt_since:
                finish(transaction, message["state"])
            return
        if transaction not in states and random.random() < REFUSAL_CHANCE:
            finish(transaction, "aborted")
        if transaction not in states:
            log.append([transaction, "prepared"], sync=flaw is not Flaw.PREPARE_NOT_SYNCED)
            states[transaction] = "prepared"
            in_doubt_since[transaction] = now()
        endpoint.send("coordinator", "vote", transaction=transaction, is_prepared=states[transaction] != "aborted")

    while True:
        deadline = now() + RETRY_S
        while message := await endpoint.receive_until(deadline):
            on_message(message)
        for transaction, since in list(in_doubt_since.items()):
            if flaw is Flaw.PARTICIPANT_TIMES_OUT and now() - since > IN_DOUBT_TIMEOUT_S:
                finish(transaction, "aborted")
            else:
                endpoint.send("coordinator", "inquiry", transaction=transaction)


def check(world: World, flaw: Flaw | None) -> None:
    world.host("coordinator", partial(coordinator, flaw))
    hosts = [world.host(name, partial(participant, name, flaw)) for name in PARTICIPANTS]
    run_faults(world)
    tables = {host.name: dict(read_records(host.path("participant.log"))) for host in hosts}
    committed = {number for table in tables.values() for number, state in table.items() if state == "committed"}
    world.sometimes(bool(committed), "a transaction was committed")
    for transaction in sorted(committed):
        states = {name: table.get(transaction, "unknown") for name, table in tables.items()}
        # A participant that is still prepared can commit later, so it violates nothing.
        assert set(states.values()) <= {"committed", "prepared"}, f"transaction {transaction} is {states}"


@scenario
def prepare_not_synced(world: World) -> None:
    """Needs a power failure between the vote and the decision."""
    check(world, Flaw.PREPARE_NOT_SYNCED)


@scenario
def prepare_not_synced_fixed(world: World) -> None:
    check(world, None)


@scenario
def decision_sent_before_logged(world: World) -> None:
    """Needs a crash before the record is durable, and a participant that misses the commit."""
    check(world, Flaw.DECISION_SENT_BEFORE_LOGGED)


@scenario
def decision_sent_before_logged_fixed(world: World) -> None:
    check(world, None)


@scenario
def participant_times_out(world: World) -> None:
    """Needs a long outage that begins between the vote and the decision."""
    check(world, Flaw.PARTICIPANT_TIMES_OUT)


@scenario
def participant_times_out_fixed(world: World) -> None:
    check(world, None)
