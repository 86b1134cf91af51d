"""The subjects of the benchmark: small programs with one classic bug each.

``FILE.py`` has the scenario ``NAME`` and its twin ``NAME_fixed``, which lacks that bug. Both check only safety.
The programs were written before any search was tuned on them. Do not change one to suit a search.
"""

from typing import NamedTuple


class Bug(NamedTuple):
    """One subject. ``needs_several_faults`` follows from its logic, as its scenario's docstring explains.

    It was not measured: one broad fault, such as heavy packet loss, can do the work of several.
    """

    file: str  # the stem of the file
    name: str  # of the scenario's function
    needs_several_faults: bool
    summary: str


BUGS = (
    Bug("elections", "vote_not_persisted", True, "A voter forgets its vote at a restart, and votes twice in a term."),
    Bug("elections", "stale_vote_counted", True, "A candidate counts a vote of an earlier term."),
    Bug("elections", "duplicate_vote_counted", True, "A candidate counts the same voter twice."),
    Bug("commit", "prepare_not_synced", False, "A participant votes before its prepare record is durable."),
    Bug("commit", "decision_sent_before_logged", True, "The coordinator sends a commit before it logs it."),
    Bug("commit", "participant_times_out", False, "A prepared participant aborts after a timeout."),
    Bug("leases", "no_fencing_token", False, "The storage accepts a write of an expired holder."),
    Bug("leases", "lease_table_lost", True, "A restarted lock server issues the same tokens again."),
    Bug("leases", "fence_not_persisted", True, "The storage forgets the highest token at a restart."),
    Bug("request_ids", "deduplication_in_memory", False, "The server forgets its idempotency keys at a restart."),
    Bug("request_ids", "effect_and_key_in_two_steps", False, "The server stores a sale and its key separately."),
    Bug("request_ids", "request_counter_restarts", True, "A late reply matches a request of a restarted client."),
    Bug("recovery", "ack_before_fsync", True, "Replicas acknowledge a write before it is durable."),
    Bug("recovery", "log_cleared_before_checkpoint", False, "The log is truncated before the checkpoint is stored."),
    Bug("recovery", "stale_backup_promoted", True, "A replica that has missed writes replaces the last good one."),
)
