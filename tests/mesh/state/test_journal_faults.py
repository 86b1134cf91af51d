"""The journal against a plain dictionary, while commits fail at any moment."""

from __future__ import annotations

from contextlib import nullcontext
from random import Random

from gossamer.mesh.base.state_config import StateConfig
from gossamer.mesh.state.disk.journal import Journal
from gossamer.mesh.state.disk.volume import VolumeFull
from gossamer.transport.base import StorageFault
from tests.fake_env import FakeEnv
from tests.mesh.state.harness import Disk

BALLAST = bytes(1 << 20)  # two entries with it do not fit into one commit


class Story:
    def __init__(self, seed):
        self.rng = Random(seed)
        self.env, self.disk = FakeEnv(seed), Disk()
        self.journal = Journal(self.env, self.disk, StateConfig(commit_bytes_max=2 * len(BALLAST)))
        self.fault = None
        self.disk.gate = self.before_commit
        self.entries = []  # each with the key that it puts, the range that it deletes, and whether it may be lost
        self.groups = []
        self.saved, self.lost = [], []

    def stored(self):
        return {key[0] for key, _ in self.disk.scan("marks", b"")}

    def before_commit(self, commits):
        stored = self.stored()
        due = [number for number in range(len(self.entries)) if number not in self.lost]
        assert stored == set(due[: len(stored)]), "a crash now would leave a hole"
        assert all(len({number in stored for number in group if number not in self.lost}) < 2 for group in self.groups)
        expected = {}
        for number in sorted(stored):
            key, deleted, _ = self.entries[number]
            expected = {k: v for k, v in expected.items() if k[0] not in deleted}
            expected.update({} if key is None else {bytes([key]): bytes([number])})
        assert dict(self.disk.scan("values", b"")) == expected
        if self.fault is not None and self.rng.random() < 0.8:
            raise self.fault

    def on_saved(self, numbers):
        assert set(numbers) <= self.stored(), "called before it was stored"
        self.saved += numbers

    def write(self, may_delete=True):
        rng, number = self.rng, len(self.entries)
        mark = ("marks", bytes([number]), b"")
        if rng.random() < 0.3:
            self.entries.append((None, (), False))
            self.journal.add(mark, self.on_saved, number)
            return number
        key, first, may_be_lost = rng.randrange(4), rng.randrange(4), rng.random() < 0.5
        deleted = range(first, first + rng.randint(1, 2)) if may_delete and rng.random() < 0.4 else ()
        self.entries.append((key, deleted, may_be_lost))
        self.journal.append(
            [mark, ("values", bytes([key]), bytes([number])), ("ballast", b"", rng.choice([b"", BALLAST]))],
            [("values", bytes([deleted.start]), bytes([deleted.stop]))] if deleted else (),
            saved=lambda: self.on_saved([number]),
            lost=(lambda fault: self.lost.append(number)) if may_be_lost else None,
        )
        return number

    def play(self):
        rng = self.rng
        for _ in range(40):
            match rng.choice(["write", "write", "together", "turn", "turn", "wait", "fault"]):
                case "write" | "together" as how:
                    with self.journal.together() if how == "together" else nullcontext():
                        group = [self.write(may_delete=not at) for at in range(3 if how == "together" else 1)]
                    self.groups.append(group)
                case "turn" if self.env.world.heap:
                    self.env.turn()
                case "wait":
                    self.env.run_for(rng.choice([0.01, 1.0]))
                case "fault":
                    self.fault = rng.choice([None, None, StorageFault("input/output error"), VolumeFull("full")])
        self.fault = None
        self.env.run_for(60.0)


def test_each_entry_ends_once_and_in_order_and_the_disk_always_has_a_prefix_of_those_not_lost():
    for seed in range(60):
        story = Story(seed)
        story.play()
        story.before_commit(0)
        assert story.saved == sorted(story.stored())
        assert sorted(story.saved + story.lost) == list(range(len(story.entries)))
        journal = story.journal
        assert (journal.is_idle, journal.backlog, journal.fault, journal.is_full) == (True, 0, None, False)
