"""Replays real editing sessions (github.com/josephg/editing-traces) with gossamer, pycrdt and loro.

Each transaction is encoded as an update. Where a session has several writers, each applies the others' updates at the
same points as in the recording.
"""

import gzip
import json
import os
import sys
from pathlib import Path
from typing import Any

from bench.libraries import Run, Spent, loro, pycrdt, spent
from gossamer.crdt import Change, Document

SEQUENTIAL = ("sveltecomponent", "json-crdt-patch", "rustcode", "seph-blog1_ascii")
CONCURRENT = ("friendsforever", "clownschool")
FOLDER = Path(os.environ.get("GOSSAMER_TRACES", Path(__file__).parents[2] / "shared" / "data" / "editing-traces"))


def trace(name: str) -> dict[str, Any]:
    """Load a recorded session. Raises ``FileNotFoundError`` if the traces are missing."""
    with gzip.open(FOLDER / f"{name}.json.gz") as file:
        read: dict[str, Any] = json.load(file)
    # pycrdt counts positions in bytes, so all libraries get ASCII.
    for txn in read["txns"]:
        txn["patches"] = [(at, deleted, ascii_only(new)) for at, deleted, new in txn["patches"]]
    read["startContent"] = ascii_only(read.get("startContent", ""))
    read["endContent"] = ascii_only(read["endContent"])
    return read


def ascii_only(text: str) -> str:
    return text if text.isascii() else text.encode("ascii", "replace").decode()


class Ours:
    """One replica of a text."""

    def __init__(self, actor: str) -> None:
        self.made: list[bytes] = []
        self.doc = Document(actor * 52, on_change=lambda change: self.made.append(change.encode()))
        self.text = self.doc.text("t")

    def edit(self, patches: list[tuple[int, int, str]]) -> None:
        with self.doc.transaction():
            for at, deleted, new in patches:
                if deleted:
                    self.text.delete(at, deleted)
                if new:
                    self.text.insert(at, new)

    def take(self, update: bytes) -> None:
        self.doc.apply([Change.decode(update)])


class Yrs:
    def __init__(self, actor: str) -> None:
        self.made: list[bytes] = []
        self.doc = pycrdt.Doc(client_id=ord(actor))
        self.text = self.doc.get("t", type=pycrdt.Text)
        self.watch = self.doc.observe(lambda event: self.made.append(event.update))

    def edit(self, patches: list[tuple[int, int, str]]) -> None:
        with self.doc.transaction():
            for at, deleted, new in patches:
                if deleted:
                    del self.text[at : at + deleted]
                if new:
                    self.text.insert(at, new)

    def take(self, update: bytes) -> None:
        self.doc.apply_update(update)


class Rust:
    def __init__(self, actor: str) -> None:
        self.made: list[bytes] = []
        self.doc = loro.LoroDoc()
        self.text = self.doc.get_text("t")
        self.watch = self.doc.subscribe_local_update(lambda update: self.made.append(bytes(update)) or True)  # type: ignore[func-returns-value]

    def edit(self, patches: list[tuple[int, int, str]]) -> None:
        for at, deleted, new in patches:
            if deleted:
                self.text.delete(at, deleted)
            if new:
                self.text.insert(at, new)
        self.doc.commit()

    def take(self, update: bytes) -> None:
        self.doc.import_(update)

    def __str__(self) -> str:
        return str(self.text.to_string())


def sides(replay: Any, read: dict[str, Any]) -> dict[str, Run]:
    """Return the replay for each library that is installed."""
    found: dict[str, Run] = {"gossamer": lambda: replay(Ours, read)}
    if pycrdt is not None:
        found["pycrdt"] = lambda: replay(Yrs, read)
    if loro is not None:
        found["loro"] = lambda: replay(Rust, read)
    return found


def alone(side: Any, read: dict[str, Any]) -> Spent:
    """Replay a session on one replica, and apply its updates to another."""
    writer, reader = side("a"), side("b")
    if read["startContent"]:
        writer.edit([(0, 0, read["startContent"])])
    edits = [txn["patches"] for txn in read["txns"]]

    def local() -> None:
        for patches in edits:
            writer.edit(patches)

    def remote() -> None:
        for update in writer.made:
            reader.take(update)

    local_s = spent(local)
    remote_s = spent(remote)
    for replica in (writer, reader):
        assert content(replica) == read["endContent"]
    return Spent(local_s, remote_s, sum(map(len, writer.made)) / len(edits))


def content(side: Any) -> str:
    return str(side) if isinstance(side, Rust) else str(side.text)


def schedule(txns: list[dict[str, Any]]) -> list[tuple[int, int, list[int]]]:
    """For each transaction: its index, its agent, and the others' transactions that the agent must apply first."""
    seen: list[dict[int, int]] = []  # by transaction: how many of each agent's it follows
    by_agent: dict[int, list[int]] = {}
    has: dict[int, dict[int, int]] = {}
    out = []
    for at, txn in enumerate(txns):
        agent = txn["agent"]
        clock: dict[int, int] = {}
        for parent in txn["parents"]:
            for other, count in seen[parent].items():
                clock[other] = max(clock.get(other, 0), count)
        mine = has.setdefault(agent, {})
        needed = []
        for other, count in clock.items():
            if other != agent:
                needed += by_agent[other][mine.get(other, 0) : count]
                mine[other] = max(mine.get(other, 0), count)
        out.append((at, agent, sorted(needed)))
        by_agent.setdefault(agent, []).append(at)
        clock[agent] = len(by_agent[agent])
        seen.append(clock)
    return out


def together(side: Any, read: dict[str, Any]) -> Spent:
    _, cost = replay_together(side, read)
    return cost


def replay_together(side: Any, read: dict[str, Any]) -> tuple[Any, Spent]:
    """Replay a session of several writers, and return one of their replicas, with the cost.

    Before each edit, a replica gets exactly what its writer had seen.
    """
    txns = read["txns"]
    plan = schedule(txns)
    replicas = {agent: side(chr(97 + agent)) for agent in sorted({txn["agent"] for txn in txns})}
    made: list[list[bytes]] = []

    def work() -> None:
        taken = dict.fromkeys(replicas, 0)
        for at, agent, needed in plan:
            me = replicas[agent]
            for index in needed:
                for update in made[index]:
                    me.take(update)
            me.edit(txns[at]["patches"])
            made.append(me.made[taken[agent] :])
            taken[agent] = len(me.made)

    live = spent(work)
    for agent, me in replicas.items():
        delivered = {index for at, who, needed in plan if who == agent for index in (*needed, at)}
        for at in range(len(txns)):
            if at not in delivered:
                for update in made[at]:
                    me.take(update)
    ends = {content(me) for me in replicas.values()}
    assert len(ends) == 1, "replicas did not converge"
    if ends != {read["endContent"]}:  # libraries may order concurrent inserts differently, so this is no error
        print(f"{side.__name__}: the replicas converged, but not on the trace's final text", file=sys.stderr)
    size = sum(len(update) for updates in made for update in updates)
    return replicas[min(replicas)], Spent(live, live, size / len(txns))
