"""One random run of the core: faults and clients from a seed, then a check of progress with and without a majority."""

from __future__ import annotations

from collections import Counter
from contextlib import suppress
from dataclasses import replace

from gossamer.mesh.extensions.consensus.raft.interface import Busy, Ready, Stored
from gossamer.mesh.extensions.consensus.raft.wire import PartReceived, TimeoutNow
from gossamer.sim.base.verdict import Violated
from tests.mesh.extensions.consensus.raft.cluster import MS, SETTINGS, Cluster, Server

STEPS = 150  # of 15 ms on average
PROGRESS_MS = 2000  # ten times the longest election timeout


class Chaos:
    def __init__(self, seed: int) -> None:
        self.cluster = cluster = Cluster("abcde"[: (3, 3, 5, 4, 2, 3, 5, 1)[seed % 8]], "xy", seed=seed)
        self.rng = rng = cluster.rng
        cluster.settings = replace(
            SETTINGS,
            message_bytes_max=rng.choice((40, 40, 120)),
            in_flight_bytes_max=rng.choice((1, 100, 1000)),
            trailing_bytes_max=rng.choice((0, 100, 1000)),
            uncommitted_bytes_max=rng.choice((200, 10_000)),
            commit_delay_ns=rng.choice((0, 2 * MS)),
        )
        for each in cluster.servers.values():
            cluster.start(each)
        self.cuts: set[tuple[Server, Server]] = set()
        self.lost: list[Server] = []
        self.loss, self.late, self.crashes = (
            rng.choice(each) for each in ((0, 0.05, 0.2), (0, 0.02, 0.1), (0, 0.003, 0.02))
        )
        cluster.passes = lambda sender, receiver, _: (sender, receiver) not in self.cuts
        cluster.delays = lambda: [self.delay() for _ in range(1 + (rng.random() < self.late)) if self.arrives()]
        cluster.disk_delay = self.delay
        cluster.interrupts = self.crash_in_step
        faults = (
            self.crash,
            self.kill,
            self.freeze,
            self.stall_disk,
            self.isolate_leader,
            self.split,
            self.cut_one_way,
            self.jump_clock,
            self.false_report,
            self.lose_disk,
            self.transfer,
            self.change,
            self.change,
        )
        # Each run leaves some faults out, so that the others can build up (Groce et al. 2012, swarm testing).
        self.actions = [each for each in faults if rng.random() < 0.6]
        self.actions += [self.heal] * 2 + [self.compact] * 2 + [self.read] * 3 + [self.propose] * 8

    def run(self) -> Counter[str]:
        """Returns what happened, so that a test can see that the runs reach the rare paths."""
        cluster = self.cluster
        for _ in range(STEPS):
            with suppress(Busy):
                self.rng.choice(self.actions)()
            cluster.run(self.rng.choice((0, 0, 1, 3, 10, 30, 60)))
        self.loss = self.late = self.crashes = 0
        cluster.run(400)  # the last late messages and restarts
        self.heal()
        self.check_progress()
        kinds = Counter(type(message).__name__ for _, _, message in cluster.sent)
        return Counter(
            terms=len(cluster.invariants.leaders),
            commits=cluster.invariants.commit,
            parts=kinds[PartReceived.__name__],
            transfers=kinds[TimeoutNow.__name__],
            lost_disks=len(self.lost),
        )

    def delay(self) -> int:
        return self.rng.randrange(MS // 10, 300 * MS if self.rng.random() < self.late else 3 * MS)

    def arrives(self) -> bool:
        return self.rng.random() >= self.loss

    @property
    def running(self) -> list[Server]:
        return [each for each in self.cluster.servers.values() if each.is_up and not each.is_frozen]

    def some(self, *, leaders: bool = False) -> list[Server]:
        """One server or none. Leaders are chosen more often, since most can go wrong there."""
        among = [each for each in self.running if each.is_leader or not (leaders or self.rng.random() < 0.6)]
        return self.rng.sample(among, min(1, len(among)))

    # Faults

    def end(self, server: Server) -> None:
        self.cluster.crash(server, keeps_write=self.rng.random() < 0.5)
        self.cluster.after(self.rng.choice((1, 5, 50, 300)) * MS, lambda: self.cluster.start(server))

    def crash_in_step(self, server: Server, ready: Ready) -> bool:
        """Between deciding, writing and any two messages."""
        if (ready.write is None and server.write is None) or self.rng.random() >= self.crashes:
            return False
        self.end(server)
        return True

    def crash(self) -> None:
        for each in self.running if self.rng.random() < 0.1 else self.some():
            self.end(each)

    def kill(self) -> None:
        for ended in self.some():
            self.end(ended)
            for each in self.running:
                self.cluster.after(self.delay(), lambda each=each, ended=ended: self.cluster.report_end(ended, each))

    def false_report(self) -> None:
        for leader in self.some(leaders=True):
            self.cluster.report_end(leader, self.rng.choice(self.running))

    def freeze(self) -> None:
        for each in self.some():
            each.is_frozen = True
            self.cluster.after(self.rng.randrange(390 * MS), lambda each=each: self.wake(each))

    def wake(self, server: Server) -> None:
        if server.is_leader:
            self.cluster.read(server)  # before it learns what has happened meanwhile
        self.cluster.resume(server)

    def stall_disk(self) -> None:
        for each in self.some():
            each.is_disk_stalled = True
            self.cluster.after(self.rng.randrange(390 * MS), lambda each=each: self.cluster.resume(each))

    def cut_off(self, side: list[Server]) -> None:
        others = [each for each in self.cluster.servers.values() if each not in side]
        self.cuts = {pair for one in side for other in others for pair in ((one, other), (other, one))}

    def isolate_leader(self) -> None:
        self.cut_off(self.some(leaders=True))

    def split(self) -> None:
        self.cut_off([each for each in self.cluster.servers.values() if self.rng.random() < 0.5])

    def cut_one_way(self) -> None:
        for one in self.some():
            way = self.rng.choice((1, -1))
            self.cuts |= {(one, other)[::way] for other in self.cluster.servers.values() if self.rng.random() < 0.7}

    def heal(self) -> None:
        self.cuts = set()

    def jump_clock(self) -> None:
        for each in self.some():
            each.clock_offset += self.rng.randrange(1000 * MS)
            self.cluster.tick(each)

    def lose_disk(self) -> None:
        """Its id never returns, and the machine joins under a new one."""
        for each in self.some() if not self.lost else ():
            logs = [[server.raft.config, server.stored_config] for server in self.cluster.servers.values()]
            logs += [[entry.config for entry in server.disk.entries] for server in self.cluster.servers.values()]
            logs += [[server.disk.snapshot.config for server in self.cluster.servers.values()]]
            if all(len(config.voters) > 2 for log in logs for config in log if config and config.voters):
                self.cluster.crash(each)
                self.lost.append(each)
                self.cluster.add(each.id + b"2", Stored())

    # Clients

    def propose(self) -> None:
        for each in self.some(leaders=True):
            for _ in range(self.rng.choice((0, 0, 3))):
                each.raft.propose(b"batched %d" % self.rng.randrange(1000))
            self.cluster.propose(each)

    def read(self) -> None:
        for each in self.running:
            if each.is_leader:
                self.cluster.read(each)

    def compact(self) -> None:
        for each in self.some():
            self.cluster.compact(each)

    def transfer(self) -> None:
        for each in self.some(leaders=True):
            if others := [voter for voter in each.raft.config.voters if voter != each.id]:
                each.raft.transfer(self.rng.choice(others), self.cluster.clock(each))
                self.cluster.step(each)

    def change(self) -> None:
        for leader in self.some(leaders=True):
            servers = list(self.cluster.servers.values())
            chosen = self.rng.choice(servers)
            voters = [each for each in servers if (each.id in leader.raft.config.voters) != (each is chosen)]
            learners = tuple(each for each in servers if each not in voters and self.rng.random() < 0.3)
            if 2 * sum(each in self.lost for each in voters) < len(voters):
                self.cluster.change(leader, voters, learners)

    # Progress

    def check_progress(self) -> None:
        cluster = self.cluster
        leader = self.demand_commit("with all servers")
        servers = [cluster.servers[each] for each in leader.raft.config.servers if cluster.servers[each].is_up]
        index = leader.raft.commit
        cluster.demand("catching up", PROGRESS_MS, lambda: all(each.applied >= index for each in servers))
        cluster.run(100)

        voters = [each for each in servers if each.id in leader.raft.config.voters]
        majority = self.rng.sample(voters, len(leader.raft.config.voters) // 2 + 1)
        # The others can only send, or only receive, or neither.
        self.cut_off(majority)
        way = self.rng.choice((0, 1, None))
        self.cuts = {pair for pair in self.cuts if way is None or pair[way] in majority}
        cluster.run(10)
        self.demand_commit("with a bare majority", majority)

        if len(majority) > 1:
            cluster.run(50)
            self.cuts = {(one, other) for one in self.running for other in self.running}
            self.cuts -= {(one, other) for one in majority[1:] for other in majority[1:]}
            cluster.run(10)
            commit = cluster.invariants.commit
            reads = [cluster.read(each) for each in self.running if each.is_leader]
            with suppress(Busy):
                self.propose()
            cluster.run(400)
            if cluster.invariants.commit > commit or any(each.outcome != "failed" for each in reads):
                raise Violated("a minority has decided, or has left a read waiting")

    def demand_commit(self, how: str, among: list[Server] | None = None) -> Server:
        cluster, deadline = self.cluster, self.cluster.now + PROGRESS_MS * MS
        while cluster.now < deadline:
            for leader in [each for each in among or self.running if each.is_leader]:
                with suppress(Busy):
                    term, index, read = leader.raft.term, cluster.propose(leader), cluster.read(leader)
                    cluster.run(100)
                    if cluster.invariants.committed.get(index) == term and read.outcome == "answered":
                        return leader
            cluster.run(20)
        raise Violated(f"no progress {how} within {PROGRESS_MS} ms")
