"""Detects non-determinism: compares a replay's calls with the recorded ones, and holds (stops) a task that differs.

A task is held if:

1. New code gives a recorded ``once``, child or question other arguments. An argument that also differs between two runs
   of the same code, such as a time, is only reported. So the first difference leads to a second replay.
2. A new ``once`` or child would begin, while a recorded one was skipped, or has lost its arguments to it, as in a loop
   over a set. Likewise a new question without a name, in the place of an answered one.
3. A new ``once`` or child would follow an answer that was given for other data.
4. A retry enters a lock's block that has results, and another caller has had the lock. ``leases`` finds that.

Only the first case depends on the code. After a difference the replay continues up to its first new work, so that two
replays are enough for any number of calls.
"""

from collections.abc import Iterable

from msgspec.structs import replace

from gossamer.mesh.base.loggers import escaping_logger
from gossamer.mesh.extensions.agents.digests import digest
from gossamer.mesh.extensions.tasks.execution.replay import Operation, bounded_names, with_callers
from gossamer.mesh.extensions.tasks.journal.call_records import differing
from gossamer.mesh.extensions.tasks.journal.entries import Answered, CallDiffered, CallDigested, CallKind
from gossamer.mesh.extensions.tasks.journal.interface import TaskJournal

SHOWN_MAX = 3  # calls in a reason, and paths for each
KINDS: dict[CallKind, str] = {"once": "`once`", "question": "question", "child": "child"}

log = escaping_logger("gossamer.tasks")


def title_of(call: CallDigested) -> str:
    """Return how messages name a recorded call."""
    return f"the {KINDS[call.kind]} {call.name!r:.200}"


def _difference(call: CallDigested, paths: set[str]) -> str:
    return f"{title_of(call)} differs from the recorded call in {', '.join(sorted(paths)[:SHOWN_MAX])}"


class ReplayCheck:
    """Checks one attempt, whose code has the fingerprint ``code``."""

    def __init__(self, journal: TaskJournal, code: bytes) -> None:
        self._journal = journal
        self._code = code
        self.differences: list[str] = []  # with one of these, no new work may begin
        self.is_certain = False  # a second replay cannot remove all of them
        self.decision_reason = ""  # why it is held, if other code would not help
        self.failed_once = ""  # one that differs and has no result, so the deploy may be its fix
        self.has_other_data = False  # a question was answered for other data than it shows now
        self.tolerated = ""  # the first difference that does not hold the task
        self._called: set[str] = set()
        self._missing: dict[str, CallDigested] = {}  # the recorded calls that this replay has not made yet
        self._expect(journal.status.call_records.expected)
        self._position = 0  # of the latest outcome that this replay has come to
        # The recorded calls that got other arguments, with the paths of those; by each such path and its old digest.
        self._displaced: dict[tuple[str, bytes], list[tuple[CallDigested, set[str]]]] = {}
        self._other_data: dict[str, str] = {}  # the questions that show other data now, with their differences

    @property
    def summary(self) -> str:
        """The differences, as text for people."""
        text = "; ".join(self.differences[:SHOWN_MAX])
        more = len(self.differences) - SHOWN_MAX
        return f"{text}; and {more} more" if more > 0 else text

    @property
    def has_effects_to_replay(self) -> bool:
        """Whether a recorded ``once`` or child may still have to be called."""
        return any(call.kind != "question" for call in self._missing.values())

    def hold_for_decision(self, reason: str) -> None:
        """Let no new work begin until a person has decided about an interrupted critical section, or a lost child."""
        self.decision_reason = reason
        self.differences.append(reason)
        self.is_certain = True

    def _has_begun(self, name: str) -> bool:
        status = self._journal.status
        return name in status.onces.begun or name in status.question_records.own or name in status.child_records

    # -- recorded calls ----------------------------------------------------------------------------------------------

    def _expect(self, names: Iterable[str]) -> None:
        expected = self._journal.status.call_records.expected
        self._missing |= {name: expected[name].entry for name in names if name in expected and self._has_begun(name)}

    def expect_again(self, names: list[str]) -> None:
        """Note that the next try of a step has to repeat these calls, since it is a replay too."""
        self._expect(names)
        self._called.update(step for name in names if name in self._missing for step in self._missing[name].steps)

    def compare(self, operation: Operation) -> None:
        """Note that the function calls ``operation``, and compare its arguments if they are recorded."""
        name = operation.name
        if self._missing:
            self._called.add(name)
            self._missing.pop(name, None)
            if outcome := self._journal.status.outcomes.get(name):
                self._position = max(self._position, outcome.position)
        call = operation.call
        if call is None or not self._has_begun(name):
            return
        status = self._journal.status
        is_open = name not in status.outcomes or status.is_withheld(name)
        if call.kind == "question" and is_open and status.request.do == "cancel":
            # The function will get no answer, so nothing can follow from what was asked.
            return
        records = status.call_records
        if name in records.accepted:
            self.record(operation)
        record = records.by_name.get(name)
        if record is None or record.entry.kind != call.kind:
            return
        paths = differing(record.entry.digests, call.digests)
        if not paths:
            return
        if call.kind == "question":
            self._other_data[name] = _difference(record.entry, paths)

        for path in paths:
            self._displaced.setdefault((path, record.entry.digests[path]), []).append((record.entry, paths))
        is_second_run = self._code in record.seen
        varying = record.varying_with(self._code, call.digests)
        changed = paths - varying
        if varying != record.varying or (changed and not is_second_run):
            self._journal.add(CallDiffered(name, call.digests))
        text = _difference(record.entry, changed or paths)
        if changed:
            self.differences.append(text)
            self.is_certain |= is_second_run
            if call.kind == "once" and status.has_failed(name):
                self.failed_once = name
        elif not self.tolerated:
            self.tolerated = text
            result = "continues with a recorded outcome, although"
            if call.kind == "question":
                result = "is held if an effect follows the answer, since"
            log.warning(
                "the task %s %s %s. Take what varies between runs from a step, `ctx.now()` or `ctx.uuid()`",
                self._journal.status.id,
                result,
                text,
            )

    def missing(self) -> list[CallDigested]:
        """Return the recorded calls that this replay has neither made, nor passed inside a finished step."""
        for name, call in list(self._missing.items()):
            if any(map(self._has_passed, call.steps)):
                del self._missing[name]
        return list(self._missing.values())

    def _missing_effects(self) -> list[CallDigested]:
        return [call for call in self.missing() if call.kind != "question"]

    def describe_skipped(self) -> str:
        """Name each recorded ``once`` or child that this replay has not called. Returns "" if there is none."""
        titles = ", ".join(map(title_of, self._missing_effects()[:SHOWN_MAX]))
        return titles and f"the code here has skipped {titles}, which has run"

    def pass_step(self, step: str) -> None:
        """Stop expecting the calls inside ``step``, which this replay does not enter."""
        self._missing = {name: call for name, call in self._missing.items() if step not in call.steps}

    def _has_passed(self, step: str) -> bool:
        status = self._journal.status
        return step in self._called and (step in status.outcomes or step in status.operations.cancelled)

    # -- new calls ---------------------------------------------------------------------------------------------------

    def is_new(self, operation: Operation) -> bool:
        """Return whether ``operation`` is a ``once``, a question or a child that has not begun before."""
        return operation.call is not None and not self._has_begun(operation.name)

    def skipped_by(self, operation: Operation) -> list[CallDigested]:
        """Return the recorded calls that the replay has to make before the new ``operation`` may begin."""
        # A clean-up leaves the recorded path on purpose, and a running ``once`` has to finish.
        if operation.is_cleanup or operation.is_in_once:
            return []
        if operation.call is None or not self.is_new(operation):
            return []
        if operation.call.kind != "question":
            return self._missing_effects()
        has_name = operation.call.digests["text"] != digest(operation.name)
        return [] if has_name else list(filter(self._may_be_reworded, self.missing()))

    def judge_answers(self, *, with_open: bool = False) -> None:
        """Add a difference for each answered question whose text or data differ from the record."""
        for name in list(self._other_data):
            if with_open or self._journal.status.answer_to(name):
                difference = self._other_data.pop(name)
                if difference not in self.differences:
                    self.differences.append(difference)
                self.is_certain = True
                self.has_other_data = True

    def _may_be_reworded(self, call: CallDigested) -> bool:
        """Return whether ``call`` is an answered question without a name, at whose place the replay may be."""
        status = self._journal.status
        outcome = status.outcomes.get(call.name)
        if outcome is None or not isinstance(outcome.entry, Answered) or call.digests["text"] != digest(call.name):
            return False
        # A later outcome shows that the question was removed, unless that may belong to another branch.
        return outcome.position > self._position or any(
            call.name in calls for calls in status.operations.calls.values()
        )

    def judge(self, operation: Operation) -> None:
        """Add a difference if the new ``operation`` may repeat a recorded call, or follow a misleading answer."""
        has_effect = operation.call is not None and operation.call.kind != "question"
        if has_effect and not operation.is_cleanup and not operation.is_in_once:
            self.judge_answers()
        if difference := self._objection_to(operation):
            self.differences.append(difference)
            self.is_certain = True

    def _objection_to(self, operation: Operation) -> str:
        skipped = self.skipped_by(operation)
        if operation.call is None or not self.is_new(operation):
            return ""
        call = replace(operation.call, name=operation.name)
        if skipped:
            text = f"would begin, although the code here has skipped {title_of(skipped[0])}, which is recorded"
        elif repeated := self._repeated_by(call):
            text = f"would repeat {title_of(repeated)}, which now gets other arguments, as in a loop over a set"
        else:
            return ""
        return f"{title_of(call)} {text}"

    def _repeated_by(self, call: CallDigested) -> CallDigested | None:
        if call.kind == "question":
            return None
        for part in call.digests.items():
            for recorded, paths in self._displaced.get(part, ()):
                is_alike = recorded.kind == call.kind and recorded.target == call.target
                # Not all of ``paths`` need to match, since one of them may be a time.
                if is_alike and differing(recorded.digests, call.digests) < paths:
                    return recorded
        return None

    def record(self, operation: Operation) -> None:
        """Record the arguments of ``operation``. The entry is sent with the one that begins it."""
        assert operation.call is not None
        steps = [step.name for step in with_callers(operation.parent)]
        self._journal.add(replace(operation.call, name=operation.name, steps=bounded_names(reversed(steps))))
