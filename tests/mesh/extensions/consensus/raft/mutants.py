"""Bugs to put into the core. Each replaces one piece of its source text, so the product needs no hook."""

from __future__ import annotations

import inspect
from collections.abc import Iterator
from contextlib import contextmanager
from typing import NamedTuple
from unittest import mock

from gossamer.mesh.extensions.consensus.raft.interface import Diverged
from gossamer.mesh.extensions.consensus.raft.log import Log
from gossamer.mesh.extensions.consensus.raft.machine import Raft
from gossamer.mesh.extensions.consensus.raft.progress import Progress
from tests.mesh.extensions.consensus.raft.chaos import Chaos
from tests.mesh.extensions.consensus.raft.scripts import SCRIPTS


class Mutant(NamedTuple):
    """In the method, ``old`` becomes ``new``. ``script`` finds it; without one, random runs must."""

    owner: type
    method: str
    old: str
    new: str
    script: str | None = None

    @contextmanager
    def applied(self) -> Iterator[None]:
        function = getattr(self.owner, self.method)
        source = inspect.getsource(function)
        assert source.count(self.old) == 1, f"{self.method} has changed: rewrite this mutant"
        made: dict[str, object] = {}
        exec("if True:\n" + source.replace(self.old, self.new), function.__globals__, made)
        with mock.patch.object(self.owner, self.method, made[self.method]):
            yield

    def find(self, seeds: range) -> str | None:
        """What found it, and how. With ``seeds`` only random runs are tried."""
        runs = {f"seed {seed}": lambda seed=seed: Chaos(seed).run() for seed in seeds}
        with self.applied():
            for name, run in (runs or {self.script: SCRIPTS[self.script or ""]}).items():
                try:
                    run()
                except (AssertionError, Diverged) as error:
                    return f"{name}: {type(error).__name__}: {error}"
        return None


MUTANTS = {
    "votes-twice": Mutant(
        Raft,
        "_on_request_vote",
        "self.voted_for in (None, sender) and ",
        "",
        "a_voter_votes_once_also_across_a_restart",
    ),
    "forgets-its-vote": Mutant(
        Raft, "__init__", "= stored.state.voted_for", "= None", "a_voter_votes_once_also_across_a_restart"
    ),
    "votes-before-writing": Mutant(Raft, "_on_request_vote", "self._held.append", "self._outbox.append"),
    "campaigns-before-writing": Mutant(Raft, "_begin_election", "self._held +=", "self._outbox +="),
    "votes-for-any-log": Mutant(Raft, "_is_up_to_date", "return ", "return True or "),
    "votes-for-the-longer-log": Mutant(
        Raft, "_is_up_to_date", "return ", "return request.last_index >= self.log.last_index or "
    ),
    "half-is-a-majority": Mutant(Raft, "_count_vote", "<= len", "< len"),
    "commits-with-half": Mutant(Raft, "_of_majority", "(len(values) - 1) // 2", "len(values) // 2"),
    "commits-an-old-term": Mutant(
        Raft, "_advance_commit", " or index < self._term_start", "", "an_old_terms_entry_is_not_committed_by_counting"
    ),
    "counts-its-unwritten-entries": Mutant(Raft, "_advance_commit", "self.log.durable", "self.log.last_index"),
    "acknowledges-before-writing": Mutant(Raft, "_acknowledge", "self.log.durable", "self.log.last_index"),
    "acknowledges-before-its-term": Mutant(Raft, "_acknowledge", "self._durable_vote[0] == self.term", "True"),
    "counts-a-replaced-write": Mutant(Log, "_differ_after", "min(self._writing, index)", "self._writing"),
    "ignores-the-previous-term": Mutant(
        Raft,
        "_on_append",
        "log.term_at(message.prev_index) == message.prev_term",
        "message.prev_index <= log.last_index",
    ),
    "truncates-without-conflict": Mutant(
        Raft, "_on_append", "log.term_at(entry.index) != entry.term", "entry.index > self.commit"
    ),
    "commits-unverified-entries": Mutant(
        Raft,
        "_on_append",
        "if not is_match:",
        "self.commit = max(self.commit, min(message.commit, log.last_index))\n        if not is_match:",
    ),
    "accepts-an-old-leader": Mutant(
        Raft, "_accept_term", "if message.term < self.term:", "if False:", "entries_of_a_deposed_leader_are_refused"
    ),
    "reads-without-a-round": Mutant(Raft, "read", "self._round + 1", "self._round", "a_frozen_leader_answers_no_read"),
    "reads-before-its-first-commit": Mutant(
        Raft,
        "_confirmed_reads",
        " or not self.is_established",
        "",
        "a_new_leader_answers_no_read_before_its_first_commit",
    ),
    "changes-before-its-first-commit": Mutant(
        Raft, "change", "not self.is_established", "False", "two_leaders_change_the_voters_in_different_ways"
    ),
    "changes-twice-at-once": Mutant(
        Raft, "change", "self.log.config_index > self.commit", "False", "changes_come_one_at_a_time"
    ),
    "keeps-a-truncated-configuration": Mutant(Log, "truncate", " if each[0] <= last", ""),
    "keeps-a-configuration-beyond-a-snapshot": Mutant(
        Log,
        "replace",
        "self._begin_at(snapshot)",
        "later = [each for each in self._configs if each[0] > snapshot.index]; "
        "self._begin_at(snapshot); self._configs += later",
        "a_snapshot_replaces_an_uncommitted_configuration",
    ),
    "snapshots-an-uncommitted-configuration": Mutant(Log, "compact", "self.config_at(index)", "self.config"),
    "appends-a-repeated-part": Mutant(
        Raft, "_on_snapshot_part", "part.data[len(data) - message.offset :]", "part.data"
    ),
    "never-goes-back": Mutant(Progress, "on_rejected", "message.round < self._rewound_in", "True"),
    "no-pre-vote": Mutant(
        Raft, "tick", "_begin_pre_vote", "_begin_election", "a_voter_that_returns_from_a_cut_deposes_no_leader"
    ),
    "no-stickiness": Mutant(
        Raft, "_accept_term", "self._has_live_leader(now)", "False", "a_removed_voter_does_not_disturb"
    ),
    "no-check-quorum": Mutant(
        Raft,
        "_on_heartbeat_due",
        "self._become_follower(now)\n            return",
        "pass",
        "a_leader_that_cannot_receive_is_replaced",
    ),
    "a-removed-voter-never-campaigns": Mutant(
        Raft,
        "_may_campaign",
        " or self.me in self.log.config_at(self.commit).voters",
        "",
        "a_leader_that_removes_itself_finishes_the_change",
    ),
    "trusts-its-backup": Mutant(
        Raft, "_on_append", "data = True", "data = False", "a_voter_from_a_backup_stops_when_the_leader_proves_it"
    ),
}
