"""What the entries of a journal add up to when they race, repeat or come late."""

from __future__ import annotations

from itertools import permutations
from random import Random

import pytest
from msgspec import Raw

from gossamer.mesh.extensions.tasks.journal import entries as e
from gossamer.mesh.extensions.tasks.journal.entries import NOTHING
from gossamer.mesh.extensions.tasks.journal.failures import Failure
from gossamer.mesh.extensions.tasks.journal.operation_names import TIMER
from gossamer.mesh.extensions.tasks.journal.reducer import apply_entry
from gossamer.mesh.extensions.tasks.journal.status import Status

pytestmark = pytest.mark.pure

ONE, TWO = Raw(b"\x01"), Raw(b"\x02")
FAILURE = Failure("ValueError: no")
RETRY = e.Requested("retry", id="retry")


def add(status: Status, *entries: e.JournalEntry) -> Status:
    for entry in entries:
        apply_entry(status, entry)
    return status


def after(*entries: e.JournalEntry) -> Status:
    return add(Status("id"), e.Submitted("job", "default", NOTHING, 1, "ann"), e.Started(2, epoch=1), *entries)


def failed(*clears: str) -> e.Ended:
    return e.Ended("failed", 3, clears=clears)


def test_the_first_outcome_of_a_question_stays_and_asking_again_changes_nothing() -> None:
    for first, *rest in permutations([e.Answered("q", ONE, id="1"), e.Answered("q", TWO, id="2"), e.TimedOut("q")]):
        status = after(e.Asked("q", until_ms=5), e.Started(3), e.Asked("q", until_ms=9))
        assert status.question.until_ms == 5
        add(status, first, *rest, e.Asked("q"))
        assert (status.outcomes["q"].entry, status.state) == (first, "processing")
        assert status.commands.accepted == ({first.id} if isinstance(first, e.Answered) else set())


@pytest.mark.parametrize("state", ["completed", "canceled", "rejected"])
def test_nothing_changes_a_final_end(state: str) -> None:
    status = after(e.Asked("q"), e.OnceStarted("pay"), end := e.Ended(state, 3, ONE))
    late = (e.Started(4), e.StepCompleted("step", ONE), e.Answered("q", ONE), e.Signaled("s", ONE, "", "1"), failed())
    add(status, *late, RETRY, e.Resolved("pay", ONE, True), e.Requested("cancel"), e.Accepted())
    assert (status.end, status.is_final, status.starts) == (end, True, 1)
    assert not status.outcomes and not status.commands.accepted


def test_no_later_request_replaces_a_cancel() -> None:
    status = after(e.Requested("pause"), e.Requested("cancel"), e.Requested("resume"), e.Requested("pause"), RETRY)
    assert status.request.do == "cancel"


@pytest.mark.parametrize("is_attempt", [False, True])
def test_a_failure_runs_again_with_its_causes_but_no_result_and_no_once(is_attempt: bool) -> None:
    clears = ("done", "outer", "pay")
    status = after(
        e.StepCompleted("done", ONE),
        e.StepFailed("handled", FAILURE),
        e.StepFailed("inner", FAILURE),
        e.StepFailed("outer", FAILURE, causes=("inner",)),
        e.OnceStarted("pay"),
        e.StepFailed("pay", FAILURE),
        e.AttemptFailed("no", 3, 4, clears if is_attempt else ()),
        *([] if is_attempt else [failed(*clears), RETRY]),
    )
    assert ({*status.outcomes}, status.onces.begun) == ({"done", "handled", "pay"}, {"pay"})
    assert (status.is_over, status.tries) == (False, is_attempt)


def test_a_retry_from_a_step_repeats_it_and_later_steps_but_no_once() -> None:
    pay = (e.OnceStarted("pay"), e.StepCompleted("pay", ONE))
    steps = (e.StepCompleted("a", ONE), e.StepCompleted("b", ONE), *pay, e.StepCompleted("c", ONE))
    assert {*after(*steps, failed(), e.Requested("retry", from_step="b")).outcomes} == {"a", "pay"}
    assert after(*steps, failed(), e.Requested("retry", from_step="pay")).is_over
    assert after(*steps, e.Checkpoint(ONE), failed(), e.Requested("retry", from_step="b")).is_over


def test_only_an_uncertain_once_of_a_failed_task_is_resolved() -> None:
    onces = (e.OnceStarted("paid"), e.StepCompleted("paid", ONE), e.OnceStarted("pay"), e.StepFailed("pay", FAILURE))
    assert after(*onces, e.Resolved("pay", TWO, True)).onces.begun == {"paid", "pay"}
    assert after(*onces, failed("pay"), e.Resolved("paid", TWO, True)).is_over
    assert after(*onces, failed("pay"), e.Resolved("pay", TWO, False)).steps == {"paid": 1, "pay": 2}
    status = after(*onces, failed("pay"), e.Resolved("pay", TWO, True))
    assert ({*status.outcomes}, status.onces.begun, status.is_over) == ({"paid"}, {"paid"}, False)


def test_a_late_result_counts_for_the_run_that_has_begun_and_replaces_no_outcome_before_a_retry() -> None:
    begun = (e.OnceStarted("pay"), e.Started(3, epoch=2))
    late = e.LateResult("pay", ONE, 1, (), 0, 0, "strict")
    assert after(*begun, late).steps == {"pay": 1}
    status = after(*begun, e.StepFailed("pay", FAILURE), late)
    assert status.has_failed("pay")
    assert add(status, failed("pay"), RETRY).steps == {"pay": 1}
    again = (failed("pay"), e.Resolved("pay", NOTHING, True), e.Started(4, epoch=3), e.OnceStarted("pay"))
    assert after(*begun, *again, late).steps == {}


def test_each_signal_is_queued_in_order_or_is_the_outcome_of_one_call() -> None:
    rng, status = Random(1), after()
    sent: list[str] = []
    taken: dict[str, str] = {}
    for _ in range(200):
        id, call = str(rng.randrange(20)), f"receive {rng.randrange(12)}"
        match rng.choice(["signal", "receive", "receive", "cancel"]):
            case "signal":
                add(status, e.Signaled("s", ONE, "ann", id))
                sent += [id] * (id not in sent)
            case "receive":
                add(status, e.Received(call, id, "s", 3))
                if id in sent and id not in taken.values():
                    taken.setdefault(call, id)
            case "cancel":
                add(status, e.Cancelled(call, 0))
                taken.pop(call, None)
        assert {call: outcome.entry.id for call, outcome in status.outcomes.items()} == taken
        assert [each.id for each in status.inbox.named("s")] == [id for id in sent if id not in taken.values()]


def test_undos_end_in_reverse_order_each_once_and_only_then_is_the_task_final() -> None:
    undos = [e.UndoRecorded(f"undo {id}", id, id, "refund", "default", NOTHING, b"", None, "") for id in "ab"]
    assert after(*undos, e.Ended("completed", 3)).is_final
    status = after(*undos, failed(), RETRY)
    for id, pending in (("a", "ab"), ("b", "a"), ("b", "a"), ("a", "")):
        add(status, e.UndoStarted(id), e.UndoEnded(id, id, "completed"))
        assert ("".join(each.id for each in status.undos.pending), status.is_final) == (pending, not pending)
    assert status.state == "failed"


def test_a_task_is_parked_only_if_no_entry_has_come_between_or_since() -> None:
    signal = e.Signaled("s", ONE, "ann", "1")
    assert after(e.Parked(2)).owner.parked
    assert not after(signal, e.Parked(2)).owner.parked and not after(e.Parked(2), signal).owner.parked


def test_a_checkpoint_frees_the_names_of_sleeps_that_are_over_and_keeps_results() -> None:
    status = after(e.StepCompleted("a", ONE), e.TimerStarted("0", 5), e.TimerFired("0"))
    assert TIMER + "0" in status.outcomes
    assert {*add(status, e.Checkpoint(ONE)).outcomes} == {"a"}
