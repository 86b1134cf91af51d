"""The promises of tasks, as laws over a history. Each law says what it allows.

A path is *committed* if a ``once`` began at its end, or if it is the result that a majority holds. All else may be
provisional: steps run twice, also on both sides of a cut, and a minority may reach an end that does not last.

A retry clears an end and the outcomes that caused it. So most laws judge a task only up to its first retry.
"""

from __future__ import annotations

import re
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator
from dataclasses import replace
from math import inf
from typing import NamedTuple

from tests.mesh.extensions.tasks.promises import values
from tests.mesh.extensions.tasks.promises.ledger import Entry, History
from tests.mesh.extensions.tasks.promises.program import Ask, Child, Data, Once, Options, Sleep, Step, Try, Within, walk

REQUESTS = ("submit", "answer", "cancel", "pause", "resume", "retry")
REFUSALS = ("NotAsked", "AlreadyAnswered", "TaskOver", "UnknownTask")  # after any other error a request may take effect
RETRIES = 2  # of a step without options
MINORITY_S = 35.0  # a node may take this long to meet the others again after a fault
AWAKE_S = 10.0  # and this long after time was skipped
UNKNOWN_S = 10.0  # a node that has just started waits this long before it writes as a minority


class Violation(NamedTuple):
    law: str
    text: str


def violations(history: History) -> list[Violation]:
    """All that is wrong with a history; likely causes come before their consequences."""
    found = [Violation(each.law, each.text) for each in history.all("broken")]
    tasks = [Task(history, number) for number in range(len(history.jobs))]
    twins = {f"task {each.number}" for each in tasks if each.may_be_duplicated()}  # a resume may reach the other one
    tasks = [each for each in tasks if not each.may_be_duplicated()]
    before_retry = [each.before_retry() for each in tasks]
    for name, law in LAWS.items():
        judged = tasks if law in ACROSS_RETRIES else before_retry
        found += [Violation(name, f"task {task.number}: {text}") for task in judged for text in law(task)]
    found += [Violation("max_concurrency", text) for text in concurrency_is_limited(history)]
    if not found:
        stalled = [each.text for each in history.all("stalled") if {*each.text.split(", ")} - twins]
        found += [Violation("calls return", f"still waiting: {text}") for text in stalled]
    return list(dict.fromkeys(found))


def report(found: list[Violation]) -> str:
    """The first violations of each law, a line each."""
    by_law: defaultdict[str, list[str]] = defaultdict(list)
    for law, text in found:
        by_law[law].append(text)
    lines = {law: [*texts[:5], f"and {len(texts) - 5} more"] if texts[5:] else texts for law, texts in by_law.items()}
    return "\n".join(f"[{law}] {text}" for law, texts in lines.items() for text in texts)


class Task:
    """The history of one task."""

    def __init__(self, history: History, number: int) -> None:
        self.history, self.number, self.job = history, number, history.jobs[number]
        self._operations = {each.name: each for each in walk(self.job.program) if hasattr(each, "name")}
        self.is_accepted = any(each.reply == "ok" for each in self.of("submit"))
        self.onces = [each for each in self.of("begin") if each.once]
        self.ends = [each for each in self.of("read") if each.firm and each.over and each.state != "unknown"]
        self.committed = self.onces + [each for each in self.ends[:1] if each.state == "completed"]

    def of(self, *kinds: str) -> list[Entry]:
        return self.history.of(self.number, *kinds)

    def operation(self, name: str) -> Data:
        return self._operations[name.partition("#")[0]]

    def may_handle_error(self, name: str) -> bool:
        """Whether the operation is in an ``except`` or a ``finally`` block."""
        parts = list(walk(self.job.program))
        handlers = tuple(each.handler for each in parts if isinstance(each, Try | Within))
        cleanups = tuple(each.cleanup for each in parts if isinstance(each, Try))
        return any(each is self.operation(name) for each in walk((handlers, cleanups)))

    def may_have_reversed_work(self) -> bool:
        """Whether a ``once`` or child has handled an error after an earlier one. No further attempt follows that."""
        effects = [each for each in self.of("begin", "submitted") if each.once or each.kind == "submitted"]
        names = list(dict.fromkeys(each.name for each in effects))
        return any(map(self.may_handle_error, names[1:]))

    def possible(self, request: str) -> list[Entry]:
        """The requests of this kind that have, or may have, taken effect."""
        return [each for each in self.of(request) if each.reply not in REFUSALS]

    def before_retry(self) -> Task:
        """Its history until the first retry was sent."""
        if not (retries := self.of("retry")):
            return self
        entries = [each for each in self.history.entries if each.at <= retries[0].began]
        return Task(replace(self.history, entries=entries), self.number)

    def may_be_duplicated(self) -> bool:
        """Whether its key was submitted several times, and once while a fault could hide a majority of the keepers,
        or by a node that froze in the call until the key had expired."""
        history, submits = self.history, self.of("submit")
        for each in submits if len(submits) > 1 else ():
            if each.at - each.began > history.keep:
                return True
            faults = [*history.during(each.began, each.at, "Cut", "Freeze", "Kill", "PowerCut", "Stop", "Restore")]
            if sum(2 if fault.kind == "Cut" else len(fault.nodes) for fault in faults) > (history.nodes >= 3):
                return True
        return False

    def may_have_lost_three_owners(self) -> bool:
        """An owner that is silent looks dead too, and each side of a cut can lose one. So does one that stops with
        others just after its start: it may have no majority, and cannot write as a minority yet."""
        losses = self.history.during(-inf, inf, "Kill", "PowerCut", "Restore", "Freeze", "Cut")
        stops = [each for each in self.history.during(-inf, inf, "Stop") if len(each.nodes) > 1]
        early = [each for each in stops if any(0 <= each.begin - before.end < UNKNOWN_S for before in stops)]
        return sum(max(len(each.nodes), 2 * (each.kind == "Cut")) for each in losses) + len(early) >= 3


def once_runs_at_most_once(task: Task) -> Iterator[str]:
    for name, times in Counter(each.name for each in task.onces).items():
        if times > 1:
            yield f"{name} ran on {[each.process for each in task.onces if each.name == name]}"


def committed_paths_agree(task: Task) -> Iterator[str]:
    """So the ``once`` of only one of two exclusive branches runs, and the result belongs to the effects."""
    first: dict[str, Entry] = {}
    for entry in task.committed:
        for name, outcome in entry.path.items():
            other = first.setdefault(name, entry)
            if other.path[name] != outcome:
                places = other.name or "the result", entry.name or "the result"
                yield f"{name} was {other.path[name]} before {places[0]}, and {outcome} before {places[1]}"


def values_are_intact(task: Task) -> Iterator[str]:
    """A function receives what was submitted, saved, or returned by some execution of that step."""
    for each in task.of("wrong"):
        yield f"{each.name} is {each.text}"
    returned = {(each.name, each.token) for each in task.of("finish")}
    for each in task.of("outcome"):
        is_value = isinstance(task.operation(each.name), Step) and not each.outcome.startswith(("!", "?"))
        if is_value and (each.name, each.outcome) not in returned:
            yield f"{each.name} gave {each.outcome}, which no execution returned"
    if any(each.intact is False for each in task.of("read")):
        yield f"the result is no value of the kind {task.job.result!r}"


def errors_are_the_programs(task: Task) -> Iterator[str]:
    """A function sees only errors that its program can cause. The context may refuse a branch that outlives it."""
    for each in task.of("outcome"):
        if each.outcome.startswith("!") and not each.orphan:
            op = task.operation(each.name)
            if each.outcome[1:] not in {error for inner in walk(op) for error in _errors_of(task, inner, each)}:
                yield f"{each.name} raised {each.outcome[1:]}: {each.text}"
    seen = {each.outcome[1:] for each in task.of("outcome")} | {"Glitched"}
    for kind, text in (error for each in task.of("exit") for error in each.errors or ()):
        if kind not in seen:
            yield f"the function got {kind}: {text}"


def _errors_of(task: Task, op: Data, outcome: Entry) -> Iterator[str]:
    if isinstance(op, Ask) and op.timeout is not None:
        yield "TimeoutError"
    if isinstance(op, Step) and op.fails:
        yield op.error
    if isinstance(op, Step) and op.value in values.REFUSABLE and op.name in outcome.text:
        yield "Fatal"
    if isinstance(op, Step) and op.options and op.seconds >= (op.options.timeout or inf):
        yield "TimeoutError"
    if isinstance(op, Step) and op.options and op.options.timeout and task.history.had("Freeze", "Suspend"):
        yield "TimeoutError"
    if isinstance(op, Child):
        has_died = "nodes died" in outcome.text and task.may_have_lost_three_owners()
        if op.fails or has_died or ("the end of its parent" in outcome.text and task.history.outages):
            yield "TaskFailed"  # the last: an owner has cancelled it, and failed before it wrote its own end
        if any(each.end - each.begin + MINORITY_S > task.history.keep for each in task.history.outages):
            yield "UnknownTask"  # the parent had no owner for longer than the child is kept
    if isinstance(op, Once) and _may_be_cut_short(task, op):
        yield "Uncertain"


def _may_be_cut_short(task: Task, op: Once) -> bool:
    """By the program, by a cancel, or by a fault. A single orderly stop lets a short ``once`` at the top finish."""
    history = task.history
    if not history.outages:
        return any(each.name.partition("#")[0] == op.name for each in task.of("interrupt"))
    is_gentle = [each.kind for each in history.outages] == ["Stop"] and len(history.outages[0].nodes) < history.nodes
    is_exposed = op.seconds > 5.0 or op not in task.job.program or bool(task.possible("cancel"))
    return not is_gentle or is_exposed


def recorded_steps_do_not_run_again(task: Task) -> Iterator[str]:
    """No run repeats a step that has returned, whatever its value. Without faults no later run repeats a step that has
    an outcome. The steps in a step that is tried again are exempt, and a later run may clean up again."""
    steps = [each for each in walk(task.job.program) if isinstance(each, Step)]
    nested = {inner.name for each in steps for inner in walk(each.body) if hasattr(inner, "name")}
    returned, ended = set(), set()
    for each in task.of("begin", "finish", "outcome"):
        if each.kind == "finish" and each.token:
            returned.add((each.run, each.name))
        elif each.kind == "outcome" and not each.orphan and not task.history.outages:
            ended.add(each.name)
        elif each.kind == "begin" and task.operation(each.name).name not in nested:  # noqa: SIM102
            if (each.run, each.name) in returned or (each.name in ended and not task.may_handle_error(each.name)):
                yield f"{each.name} ran again at {each.at:.3f}"


def one_answer_counts(task: Task) -> Iterator[str]:
    """It is the acknowledged one, or else one whose fate is unknown. A ``wait_for`` that expires leaves no outcome of
    the question in the path, so an answer may lose to it."""
    acknowledged: dict[str, str] = {}
    for each in task.of("answer"):
        if each.reply == "ok" and not each.fits:
            yield f"{each.name} accepted {each.value}, which does not fit"
        elif each.reply == "ok" and acknowledged.setdefault(each.name, each.value) != each.value:
            yield f"{each.name} accepted {acknowledged[each.name]} and {each.value}"
    possible = {(each.name, each.value) for each in task.possible("answer")}
    for name, outcome in {item: None for each in task.committed for item in each.path.items()}:
        if acknowledged.get(name, outcome) != outcome:
            yield f"{name} accepted {acknowledged[name]}, and the task acted on {outcome}"
        elif isinstance(task.operation(name), Ask) and outcome[0] != "!" and (name, outcome) not in possible:
            yield f"the task acted on {outcome} for {name}, which was refused or never given"


def cancel_stops_onces(task: Task) -> Iterator[str]:
    """Except in clean-up. A ``once`` that was called earlier may have been committed earlier: it may begin a moment
    later, or as late as a fault delays it that began after the call."""
    canceled, calls = None, {}
    for each in task.of("cancel", "call", "begin"):
        if each.kind == "cancel" and each.reply == "ok":
            canceled = canceled or each
        elif each.kind == "call" and not canceled:
            calls[each.run, each.name] = each.at
        elif each.once and canceled and not each.cleanup:
            called = calls.get((each.run, each.name))
            is_delayed = called is not None and any(called <= fault.begin <= each.at for fault in task.history.outages)
            if called is None or (each.at > canceled.at + task.history.latency and not is_delayed):
                yield f"{each.name} began {each.at - canceled.at:.3f} s after the cancel was acknowledged"


def cancel_runs_cleanup(task: Task) -> Iterator[str]:
    """Judged outside of steps, branches and time limits, which have cancels of their own. Under faults too: a task
    that has begun gets a node for it, unless it seems to kill its owners, or is from a backup."""
    if not task.ends or task.ends[0].state != "canceled":
        return
    if task.may_have_lost_three_owners() or task.history.had("Restore"):
        return
    if any("clean-up did not run" in (each.error or "") for each in task.ends):
        yield "its clean-up did not run"
    if task.ends[-1].cleaning:
        yield "its clean-up has not ended"
    inner = [each for step in walk(task.job.program) if isinstance(step, Step) for each in walk(step.body)]
    done = {each.name for each in task.of("outcome")}
    # A function also unwinds when its task moves, and then must not clean up.
    moved = {each.run for each in task.of("unwind") if any(task.history.during(each.at - MINORITY_S, each.at))}
    for each in task.of("unwind"):
        if (
            each.run == task.of("start")[-1].run
            and each.run not in moved
            and each.name not in done
            and task.operation(each.name) not in inner
        ):
            yield f"the clean-up that began at {each.at:.3f} did not finish {each.name}"


def end_stays(task: Task) -> Iterator[str]:
    """Until it is forgotten; and a forgotten task does not come back."""
    last = None
    for each in task.of("read"):
        if each.firm and each.state:
            is_same = last is None or (each.state, each.path) == (last.state, last.path)
            is_same &= last is None or bool(last.cleaning) or each.error == last.error  # a clean-up adds its notes
            if not is_same and each.state != "unknown":
                yield f"it was {last.state} at {last.at:.3f}, and {each.state} in another way at {each.at:.3f}"
            last = each if each.over else last


def finished_task_rests(task: Task) -> Iterator[str]:
    """Except for clean-up, and for ordinary steps on a node that has missed the end and may be in a minority."""
    end = next((each for each in task.of("read") if each.firm and each.over and not each.cleaning), None)
    for each in task.of("start", "begin") if end else ():
        faults = task.history.during(each.at - MINORITY_S, each.at)
        faults = (fault for fault in faults if fault.kind != "Suspend" or each.at < fault.end + AWAKE_S)
        is_apart = any(fault.end > end.at and (fault.kind == "Cut" or {*fault.nodes} - {each.node}) for fault in faults)
        if each.at > end.at and not each.cleanup and (each.once or not is_apart):
            yield f"it was {end.state} at {end.at:.3f}, and {each.name or 'its function'} began at {each.at:.3f}"
            return


def end_has_a_cause(task: Task) -> Iterator[str]:
    """A result was returned, an error was raised on the committed path, a cancel was requested."""
    committed = {name: outcome for each in task.onces for name, outcome in each.path.items()}
    for each in task.of("begin"):
        if not each.once and task.may_handle_error(each.name):
            committed.pop(each.name, None)  # a later run may clean up again, with another outcome
    exits = [each for each in task.of("exit") if each.how != "cancel"]
    exits = [each for each in exits if all(committed.get(name, found) == found for name, found in each.path.items())]
    returns = [each.path for each in task.of("exit") if each.how == "return"]
    for end in task.ends[:1]:
        match end.state:
            case "completed":
                has_cause = end.path in returns
            case "canceled":
                has_cause = bool(task.possible("cancel"))
            case "failed" if "3 nodes died" in end.error:
                has_cause = task.may_have_lost_three_owners()
            case "failed":
                raised = [error for each in exits for error in each.errors or ()]
                raised = [error for error in raised if error[0] != "Glitched" or task.may_have_reversed_work()]
                has_cause = any(kind in end.error or (text and text in end.error) for kind, text in raised)
                has_cause |= bool(returns) and task.job.result in values.REFUSABLE
            case _:
                has_cause = False
        if not has_cause:
            yield f"it is {end.state} without a cause: {end.error or end.path}"


def accepted_task_is_kept(task: Task) -> Iterator[str]:
    """Until ``keep`` has passed since the earliest moment at which it may have ended, by any clock."""
    history = task.history
    ends = [each.at for each in task.of("exit") if each.how != "cancel"]
    ends += [each.began for each in task.possible("cancel")]
    ends += [each.at for each in task.of("start") if task.may_have_lost_three_owners()]
    keep = 0.0 if history.had("WrongClock") else history.keep
    for each in task.of("read"):
        if each.firm and each.state == "unknown" and each.at < min(ends, default=inf) + keep:
            yield f"it is unknown at {each.at:.3f}" + ("" if ends else ", and has never ended")
            return


def accepted_task_ends(task: Task) -> Iterator[str]:
    last = task.of("read")[-1:]
    if task.is_accepted and not any(each.firm and each.over for each in last):
        yield f"it is {last[0].state or 'unreadable'}: {last[0].text}" if last else "the run ended before it was read"


def retry_starts_the_task(task: Task) -> Iterator[str]:
    for each in task.of("retry"):
        has_started = any(start.at > each.began for start in task.of("start"))
        if each.reply == "ok" and not has_started and not task.may_have_lost_three_owners():
            yield f"it has not run since the retry at {each.at:.3f}"


def healthy_mesh_replies(task: Task) -> Iterator[str]:
    """A reading succeeds when no fault is active. A request succeeds, or is refused, before the first fault."""
    first_fault = min((each.begin for each in task.history.outages), default=inf)
    for each in task.of(*REQUESTS):
        is_reversed = each.kind == "retry" and each.reply == "UsageError" and task.may_have_reversed_work()
        if each.at < first_fault and each.reply not in ("ok", *REFUSALS) and not is_reversed:
            yield f"{each.kind} raised {each.reply}: {each.text}"
    for each in task.of("read"):
        if each.calm and not each.state and each.text:
            yield f"reading raised {each.text}"


def events_are_complete(task: Task) -> Iterator[str]:
    """They are numbered from 1 and end with the task. Without faults a completed task has all that it emitted."""
    for read in (each for each in task.ends if each.events is not None):
        if [seq for seq, _, _ in read.events] != [*range(1, len(read.events) + 1)]:
            yield f"they are numbered {[seq for seq, _, _ in read.events]}"
        if [state for _, state, _ in read.events[-1:]] != [read.state]:
            yield f"it is {read.state}, and its last event is {read.events[-1:]}"
        if read.state == "completed" and not task.history.outages:
            emitted = (value for _, _, value in read.events if isinstance(value, str | dict))
            text = "".join(each if isinstance(each, str) else f"{each.get('item')} " for each in emitted)
            items, last = set(re.findall(r"e[\d#]+:\d+", text)), task.of("start")[-1].run
            for each in (each for each in task.of("emit") if each.run == last and not each.orphan):
                if missing := sum(f"{each.name}:{number}" not in items for number in range(each.count)):
                    yield f"{missing} of the {each.count} values of {each.name} are missing"


def sleeps_last(task: Task) -> Iterator[str]:
    """At least their time, counted from the first call in any run; unless a clock was wrong."""
    first: dict[str, float] = {}
    for each in () if task.history.had("WrongClock") else task.of("call", "outcome"):
        if isinstance(op := task.operation(each.name), Sleep):
            slept = each.at - first.setdefault(each.name, each.at)
            if each.outcome == "None" and slept < op.seconds - 0.05:
                yield f"{each.name} took {slept:.3f} of {op.seconds:g} s"


def one_child_per_name(task: Task) -> Iterator[str]:
    """Its ``once`` runs at most once, the parent gets the result of this child, and it starts after its delay."""
    ids, onces, first = dict[str, str](), Counter[str](), dict[str, float]()
    for each in task.of("submitting", "submitted", "child", "child once", "outcome"):
        op, id = task.operation(each.name), each.id or each.outcome
        if each.kind == "submitting":
            first.setdefault(each.name, each.at)
        elif isinstance(op, Child) and id[0] != "!" and ids.setdefault(each.name, id) != id:
            yield f"{each.name} is {ids[each.name]} and {id}"
        onces[each.name] += each.kind == "child once"
        is_early = each.kind == "child" and each.at < first[each.name] + (op.delay or 0.0) - 0.05
        if is_early and not task.history.had("WrongClock"):
            yield f"{each.name} began {each.at - first[each.name]:.3f} s after its submission, not {op.delay:g} s"
    yield from (f"the once of {name} ran {times} times" for name, times in onces.items() if times > 1)


def children_end_with_their_parent(task: Task) -> Iterator[str]:
    """Those that are not detached have ended or are canceled. The others are never canceled."""
    names = {each.id: each.name for each in task.of("submitted", "child")}
    for read in (each for each in task.ends if not each.cleaning):
        for id, state in (read.children or {}).items():
            if task.operation(names[id]).detached:
                if state == "canceled":
                    yield f"{names[id]} is detached, and was canceled"
            elif state not in ("completed", "failed", "canceled", "unknown"):
                yield f"it is {read.state}, and {names[id]} is {state}"


def steps_follow_their_options(task: Task) -> Iterator[str]:
    """Without faults, a step that fails has had exactly its tries, with their pauses, and no try outlasts its limit."""
    nested = {inner for each in walk(task.job.program) if isinstance(each, Step) for inner in walk(each.body)}
    interrupted = {each.name for each in task.of("interrupt")}
    for name, outcome in {} if task.history.outages else {it.name: it.outcome for it in task.of("outcome")}.items():
        op = task.operation(name)
        if type(op) is not Step or op.body or op in nested or name in interrupted:
            continue
        options = op.options or Options()
        begins, ends = ([each.at for each in task.of(kind) if each.name == name] for kind in ("begin", "finish"))
        is_final = outcome == "!Fatal" or (outcome == "!Declined" and options.fatal)
        tries = 1 + (RETRIES if options.retries is None else options.retries)
        if len(begins) > tries or (outcome[0] == "!" and not is_final and len(begins) < tries):
            yield f"{name} came to {outcome} after {len(begins)} tries, and has {tries}"
        if is_final and op.fails and len(begins) > 1:
            yield f"{name} was tried again after a final error"
        for number, (ended, began) in enumerate(zip(ends, begins[1:], strict=False)):
            if began - ended < options.backoff * 2**number - 0.01:
                yield f"{name} paused for only {began - ended:.3f} s after try {number + 1}"
        if any(end - begin > (options.timeout or inf) + 0.01 for begin, end in zip(begins, ends, strict=False)):
            yield f"a try of {name} took longer than {options.timeout:g} s"


def epochs_rise(task: Task) -> Iterator[str]:
    """Of an exclusive task. Attempts of one owner may share an epoch, and an owner that was frozen may start late."""
    owners, highest = {}, -inf
    for each in (each for each in task.of("start") if each.epoch is not None):
        if owners.setdefault(each.epoch, each.process) != each.process:
            yield f"{owners[each.epoch]} and {each.process} both had the epoch {each.epoch}"
        freezes = task.history.during(each.at - task.history.latency, each.at, "Freeze")
        if each.epoch < highest and not any(each.node in freeze.nodes for freeze in freezes):
            yield f"{each.process} started with the epoch {each.epoch} after {highest}"
        highest = max(highest, each.epoch)


def concurrency_is_limited(history: History) -> Iterator[str]:
    """Counts the tasks of one function whose steps compute at once in one process; clean-up is not counted."""
    working: defaultdict[tuple[str, bool], set[tuple[int, str, str]]] = defaultdict(set)
    for each in history.all("begin", "finish"):
        steps = working[each.process, history.jobs[each.task].exclusive]
        if each.kind == "finish":
            steps.discard((each.task, each.run, each.name))
        elif each.leaf and not each.cleanup:
            steps.add((each.task, each.run, each.name))
            if len(tasks := {task for task, _, _ in steps}) > (history.max_concurrency or inf):
                yield f"the tasks {sorted(tasks)} computed at once on {each.process} at {each.at:.3f}"
                return


LAWS: dict[str, Callable[[Task], Iterator[str]]] = {
    "once at most once": once_runs_at_most_once,
    "one answer": one_answer_counts,
    "a branch stays": committed_paths_agree,
    "cancel": cancel_stops_onces,
    "clean-up": cancel_runs_cleanup,
    "an end stays": end_stays,
    "no revival": finished_task_rests,
    "no task lost": accepted_task_is_kept,
    "values": values_are_intact,
    "errors": errors_are_the_programs,
    "no step repeated": recorded_steps_do_not_run_again,
    "cause of the end": end_has_a_cause,
    "events": events_are_complete,
    "sleeps": sleeps_last,
    "one child": one_child_per_name,
    "children end": children_end_with_their_parent,
    "step options": steps_follow_their_options,
    "epochs": epochs_rise,
    "available": healthy_mesh_replies,
    "every task ends": accepted_task_ends,
    "retry": retry_starts_the_task,
}
ACROSS_RETRIES = {
    children_end_with_their_parent,
    once_runs_at_most_once,
    values_are_intact,
    sleeps_last,
    epochs_rise,
    healthy_mesh_replies,
    accepted_task_ends,
    retry_starts_the_task,
}
