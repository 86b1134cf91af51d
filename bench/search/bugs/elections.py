"""Raft's leader election, without a log (Ongaro and Ousterhout 2014, section 5.2). A term has at most one leader."""

import random
from collections import defaultdict
from enum import Enum, auto
from functools import partial

from bench.search.bugs.plumbing import Endpoint, Message, load, now, run_faults, store
from gossamer.sim import World, scenario

HEARTBEAT_S = 0.2
ELECTION_TIMEOUT_S = (0.5, 1.0)


class Flaw(Enum):
    VOTE_NOT_PERSISTED = auto()
    STALE_VOTE_COUNTED = auto()
    DUPLICATE_VOTE_COUNTED = auto()


class Role(Enum):
    FOLLOWER = auto()
    CANDIDATE = auto()
    LEADER = auto()


class Voter:
    """One member of the group. It adds itself to ``leaders``, which only the oracle reads, when it wins a term."""

    def __init__(
        self, name: str, peers: list[str], endpoint: Endpoint, leaders: dict[int, set[str]], flaw: Flaw | None
    ) -> None:
        self.name = name
        self.peers = peers
        self.endpoint = endpoint
        self.leaders = leaders
        self.flaw = flaw
        self.term, self.voted_for = load("election.json", [0, None])
        self.role = Role.FOLLOWER
        self.votes: list[str] = []
        self.reset_timer()

    async def run(self) -> None:
        while True:
            if message := await self.endpoint.receive_until(self.deadline):
                self.on_message(message)
            elif self.role is Role.LEADER:
                self.send_heartbeats()
            else:
                self.campaign()

    def reset_timer(self) -> None:
        self.deadline = now() + random.uniform(*ELECTION_TIMEOUT_S)

    def persist(self) -> None:
        store("election.json", [self.term, None if self.flaw is Flaw.VOTE_NOT_PERSISTED else self.voted_for])

    def send_heartbeats(self) -> None:
        for peer in self.peers:
            self.endpoint.send(peer, "heartbeat", term=self.term)
        self.deadline = now() + HEARTBEAT_S

    def campaign(self) -> None:
        self.term += 1
        self.voted_for = self.name
        self.persist()
        self.role = Role.CANDIDATE
        self.votes = [self.name]
        for peer in self.peers:
            self.endpoint.send(peer, "request_vote", term=self.term)
        self.reset_timer()

    def on_message(self, message: Message) -> None:
        sender = message["sender"]
        if message["term"] > self.term:
            self.term = message["term"]
            self.voted_for = None
            self.persist()
            if self.role is Role.LEADER:
                self.reset_timer()
            self.role = Role.FOLLOWER
        is_current = message["term"] == self.term
        match message["kind"]:
            case "heartbeat" if is_current:
                self.role = Role.FOLLOWER
                self.reset_timer()
            case "request_vote" if is_current and self.voted_for in (None, sender):
                self.voted_for = sender
                self.persist()
                self.endpoint.send(sender, "vote", term=self.term)
                self.reset_timer()
            case "vote" if self.role is Role.CANDIDATE and (is_current or self.flaw is Flaw.STALE_VOTE_COUNTED):
                self.on_vote(sender)

    def on_vote(self, sender: str) -> None:
        if sender not in self.votes or self.flaw is Flaw.DUPLICATE_VOTE_COUNTED:
            self.votes.append(sender)
        if len(self.votes) > (len(self.peers) + 1) // 2:
            self.role = Role.LEADER
            self.leaders[self.term].add(self.name)
            self.send_heartbeats()


async def voter(name: str, peers: list[str], leaders: dict[int, set[str]], flaw: Flaw | None) -> None:
    endpoint = await Endpoint.open(name)
    await Voter(name, peers, endpoint, leaders, flaw).run()


def check(world: World, flaw: Flaw | None, voters: int = 3) -> None:
    leaders: dict[int, set[str]] = defaultdict(set)
    names = [f"n{number + 1}" for number in range(voters)]
    for name in names:
        peers = [peer for peer in names if peer != name]
        world.host(name, partial(voter, name, peers, leaders, flaw))
    run_faults(world)
    world.sometimes(bool(leaders), "a leader was elected")
    for term, winners in leaders.items():
        assert len(winners) == 1, f"term {term} has the leaders {sorted(winners)}"


@scenario
def vote_not_persisted(world: World) -> None:
    """Needs two candidates in a term, and a restart between their requests."""
    check(world, Flaw.VOTE_NOT_PERSISTED)


@scenario
def vote_not_persisted_fixed(world: World) -> None:
    check(world, None)


@scenario
def stale_vote_counted(world: World) -> None:
    """Needs a vote that is delayed for a term, and a rival that the candidate does not hear."""
    check(world, Flaw.STALE_VOTE_COUNTED)


@scenario
def stale_vote_counted_fixed(world: World) -> None:
    check(world, None)


@scenario
def duplicate_vote_counted(world: World) -> None:
    """Needs a duplicate, and a rival that wins the same term."""
    check(world, Flaw.DUPLICATE_VOTE_COUNTED, voters=5)


@scenario
def duplicate_vote_counted_fixed(world: World) -> None:
    check(world, None, voters=5)
