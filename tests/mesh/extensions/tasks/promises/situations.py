"""Situations that the cases should reach. One that is never reached is not tested, whatever holds."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator

from tests.mesh.extensions.tasks.promises import values
from tests.mesh.extensions.tasks.promises.case import HOUR, Fault
from tests.mesh.extensions.tasks.promises.laws import REFUSALS, REQUESTS, Task
from tests.mesh.extensions.tasks.promises.ledger import History
from tests.mesh.extensions.tasks.promises.program import Ask, Step


def situations(history: History) -> dict[str, bool]:
    """Each situation, and whether this history has it."""
    found = dict(_of_mesh(history))
    for number in range(len(history.jobs)):
        for name, happened in _of_task(Task(history, number)):
            found[name] = found.get(name) or happened
    return {name: bool(happened) for name, happened in found.items()}


def _of_mesh(history: History) -> Iterator[tuple[str, object]]:
    outages = [each for each in history.outages if each.kind != "Suspend"]
    long = {each.kind for each in outages if each.end - each.begin > HOUR}
    left = [len(each.nodes) for each in history.all("gone") if each.name == "left"]
    yield "fault: none", not outages
    for kind in Fault.__subclasses__():
        yield f"fault: {kind.__name__}", history.had(kind.__name__)
    yield "fault: two at once", any(len([*history.during(each.begin, each.begin)]) > 1 for each in outages)
    yield "fault: a cut of hours", "Cut" in long
    yield "fault: a member returns after hours or days", long & {"Kill", "PowerCut", "Stop"}
    yield "fault: several nodes leave for good", any(each > 1 for each in left)
    yield "fault: 10 nodes become 2", 8 in left
    yield "fault: a node is lost for good", any(each.name == "lost" for each in history.all("gone"))


def _of_task(task: Task) -> Iterator[tuple[str, object]]:
    history, job = task.history, task.job
    starts, outcomes, reads = task.of("start"), task.of("outcome"), task.of("read")
    seen = Counter((each.name, each.outcome) for each in outcomes)
    replayed = [(task.operation(name), outcome) for (name, outcome), times in seen.items() if times > 1]
    kinds = {op.value for each in outcomes if isinstance(op := task.operation(each.name), Step)}
    committed = {outcome for each in task.committed for outcome in each.path.values()}
    owners = {each.process for each in starts}
    canceled_at = min((each.at for each in task.of("cancel") if each.reply == "ok"), default=None)

    def in_cut(entry) -> bool:
        return any(history.during(entry.at, entry.at, "Cut"))

    for state in ("completed", "failed", "canceled"):
        yield f"end: {state}", any(each.state == state for each in task.ends)
    yield "end: 3 nodes died", any("3 nodes died" in (each.error or "") for each in task.ends)
    yield "end: forgotten", any(each.firm and each.state == "unknown" for each in reads)
    first_reads = task.before_retry().of("read")
    ends = {repr((each.state, each.path)) for each in first_reads if each.over and each.state != "unknown"}
    yield "end: a provisional one was replaced", len(ends) > 1
    yield "run: on a second owner", len(owners) > 1
    yield "run: exclusive, on a second owner", len(owners) > 1 and job.exclusive
    yield "run: a second attempt", any(each.attempt > 1 for each in starts)
    yield "run: from a checkpoint", task.of("restored")
    yield (
        "run: an old owner continues beside a new one",
        any(
            each.at > start.at and each.process != start.process and each.run in {one.run for one in starts[:at]}
            for at, start in enumerate(starts)
            for each in task.of("begin")
        ),
    )
    yield "run: an operation had two outcomes", len(seen) > len({name for name, _ in seen})
    yield "replay: a failed step", any(isinstance(op, Step) and outcome[0] == "!" for op, outcome in replayed)
    yield "replay: an answer", any(isinstance(op, Ask) and outcome[0] != "!" for op, outcome in replayed)
    yield "replay: a timeout", any(outcome == "!TimeoutError" for _, outcome in replayed)
    yield "replay: a large value", any(getattr(op, "value", "") == "400 KB" for op, _ in replayed)
    yield (
        "replay: a cancelled operation",
        any(
            later.name == each.name and later.run != each.run and later.at >= each.at
            for each in task.of("interrupt")
            for later in task.of("call")
        ),
    )
    yield "committed: a caught error", any(each[0] == "!" for each in committed)
    yield "committed: an expired wait_for", "expired" in committed
    yield "committed: a failed branch", "failed" in committed
    yield "once: Uncertain", any(each.outcome == "!Uncertain" for each in outcomes)
    yield "once: during a cut", any(map(in_cut, task.onces))
    yield (
        "once: clean-up after a cancel",
        canceled_at and any(each.at >= canceled_at for each in task.onces if each.cleanup),
    )
    yield "cancel: a clean-up after the end", any(each.cleaning for each in task.ends)
    fates = {state for each in task.ends for state in (each.children or {}).values()}
    yield "child: submitted again on a second owner", len({each.process for each in task.of("submitted")}) > 1
    yield "child: submitted during a cut", any(map(in_cut, task.of("submitting")))
    yield "child: canceled with its parent", "canceled" in fates
    yield "child: its failure is committed", "!TaskFailed" in committed
    yield "step: with options", any(getattr(task.operation(each.name), "options", None) for each in outcomes)
    yield "value: awkward", kinds & {*values.AWKWARD, *values.ANNOTATED}
    yield "value: refused", kinds & {*values.REFUSABLE}
    yield "emit: a burst", any(each.count > 100 for each in task.of("emit"))
    yield "submit: by a client", job.client and task.is_accepted
    yield "submit: one key several times", len(task.of("submit")) > 1 and not task.may_be_duplicated()
    yield "submit: one key in a fault, so not judged", task.may_be_duplicated()
    for request in REQUESTS:
        replies = {each.reply for each in task.of(request)}
        yield f"{request}: acknowledged", "ok" in replies
        yield (
            f"{request}: acknowledged during a cut",
            any(in_cut(each) for each in task.of(request) if each.reply == "ok"),
        )
        yield f"{request}: fate unknown", replies - {"ok", *REFUSALS}
    timed_out = {each.name: each.at for each in outcomes if each.outcome == "!TimeoutError"}
    yield "answer: a second one", any(each.reply == "AlreadyAnswered" for each in task.of("answer"))
    yield "answer: unfit", any(not each.fits for each in task.of("answer"))
    yield "answer: late", any(each.began > timed_out.get(each.name, each.began) for each in task.of("answer"))
