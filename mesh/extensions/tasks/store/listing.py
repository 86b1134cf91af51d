"""Implements ``node.tasks()`` from the summaries (heads) of task records, without reading their journals."""

from __future__ import annotations

import builtins
from collections.abc import Callable
from dataclasses import asdict, dataclass, field
from datetime import datetime, timedelta
from difflib import get_close_matches
from typing import TYPE_CHECKING, Any, get_args

from msgspec.structs import replace

from gossamer.mesh.base.durations import to_seconds
from gossamer.mesh.core.membership import Member
from gossamer.mesh.extensions.records.labels import Query
from gossamer.mesh.extensions.tasks.journal.entries import PRIORITIES
from gossamer.mesh.extensions.tasks.journal.head import ENDED, Head, State

if TYPE_CHECKING:
    from gossamer.mesh.extensions.tasks.store.store import TaskStore

STATES: tuple[State, ...] = get_args(State)
OPEN_STATES = tuple(state for state in STATES if state not in ENDED)
SINCE_MAX_S = 1e11  # 3,000 years
LIMIT_MAX = 1 << 40  # above any number of tasks, and small enough for a message
PREFIX_CHARS_MAX = 128  # as in ``Query``


@dataclass(frozen=True, slots=True)
class TaskSummary:
    """One task in the result of ``node.tasks()``.

    ``at_ms`` is the wall-clock time of its submission, in milliseconds since 1970, and ``by`` is who submitted it.
    ``attempts`` counts the failed attempts. ``node`` is the id of the node that owns it, or "" if there is none.
    ``ended_ms`` is the time of its end, or None. ``parent`` is the id of the task whose child it is, or None.
    ``provisional``: it has ended, but no majority of its keepers is known to have that end, so it may be replaced.
    ``reason`` is a short form of ``TaskHandle.reason``. ``held``: ``resolve(accept=True)`` would continue it.
    ``pause_requested``: it is paused, or will pause at its next step. ``cancel_requested``: its cancel is pending.
    """

    id: str
    name: str
    namespace: str
    state: State
    progress: float
    text: str
    question: str | None
    version: str | None
    priority: str
    by: str
    at_ms: int
    attempts: int
    node: str
    error: str
    ended_ms: int | None = None
    parent: str | None = None
    provisional: bool = False
    reason: str = field(default="", compare=False)
    held: bool = False
    pause_requested: bool = False
    cancel_requested: bool = False

    def as_dict(self) -> dict[str, Any]:
        """Return the fields as a dict of plain values, suitable for JSON."""
        return asdict(self)


class TaskList(builtins.list[TaskSummary]):
    """A list of ``TaskSummary``, newest first.

    ``silent`` has the members that did not answer. Tasks that only they know are missing from the list.
    ``has_more`` is true if older tasks match too, and were left out because of ``limit``.
    ``is_complete`` is true if neither is the case, and this node reaches its mesh and has heard of all members.
    """

    silent: tuple[Member, ...] = ()
    has_more: bool = False
    is_complete: bool = True


async def list_tasks(
    store: TaskStore,
    members: Callable[[], list[Member]],
    state_of: Callable[[State, str, bool, str, bool], State],
    reason_of: Callable[[Head, State], str],
    *,
    state: State | None = None,
    name: str | None = None,
    namespace: str | None = None,
    since: float | timedelta | datetime | None = None,
    limit: int | None = None,
    prefix: str = "",
    is_open: bool = False,
    is_asking: bool = False,
    is_held: bool = False,
    key: str | None = None,
) -> TaskList:
    """Return the tasks that match, the newest first. Raises ``ValueError`` for a filter that is not valid.

    ``prefix`` selects by the beginning of the id. ``is_open`` selects tasks that have not ended, and ``is_asking``
    those with an open question of their own. ``state_of`` corrects a state by what this node knows of the owner.
    ``key`` selects the tasks that were submitted with it, under any name.
    """
    _check(state, name, namespace, limit)
    # No id begins like that, and the keepers could not decode the query.
    if "/" in prefix or len(prefix) > PREFIX_CHARS_MAX:
        return TaskList()
    # A task whose owner is down is "recovering" or "paused", while its keepers have recorded another open state.
    is_open = is_open or is_asking or is_held or state in ("recovering", "paused")
    states: tuple[State, ...] = ()
    if is_open:
        states = OPEN_STATES
    elif state is not None:
        states = (state,)
    query = Query(
        name=name,
        namespace=namespace,
        states=states,
        since_ms=await _since_ms(store, since),
        # One task beyond the limit shows whether there are more.
        limit=0 if limit is None else min(limit, LIMIT_MAX) + 1,
        prefix=prefix,
        with_sealed=not is_open and (state is None or state in ENDED),
        is_asking=is_asking,
        task_key=key,
    )
    misses_mesh = not await store.reach_mesh()
    while True:
        tasks, silent, is_truncated = await store.list(query)
        found = []
        for id, head, is_provisional in tasks:
            if not query.matches(id, head.name, head.namespace, head.state, head.at_ms, head.question):
                continue
            if (is_asking and head.is_child_asking) or (is_held and not head.is_held):
                continue
            actual_state = state_of(head.state, head.owner, bool(head.left), head.request, head.parked is not None)
            if state in (None, actual_state):
                found.append(summary(id, head, actual_state, is_provisional, reason_of(head, actual_state)))
        if limit is None or len(found) > limit or not is_truncated:
            break
        # Tasks that were filtered out here have used up the limit, and older ones may match.
        query = replace(query, limit=4 * query.limit)
    found.sort(key=lambda task: (-task.at_ms, task.id))
    listed = TaskList(found[:limit])
    listed.silent = tuple(member for member in members() if member.id in silent)
    listed.has_more = len(found) > len(listed)
    listed.is_complete = not (silent or listed.has_more or misses_mesh)
    return listed


def _check(state: object, name: object, namespace: object, limit: object) -> None:
    if state is not None and state not in STATES:
        word = str(state).lower()
        close = ["processing"] if word == "running" else get_close_matches(word, STATES, 1)
        remedy = f"did you mean {close[0]!r}?" if close else f"use one of {', '.join(STATES)}"
        raise ValueError(f"unknown task state {state!r:.80}: {remedy}")
    for what, given in (("name", name), ("namespace", namespace)):
        if given is not None and not isinstance(given, str):
            raise ValueError(f"{what} must be a str or None, got {given!r:.80}")
    if limit is not None and (type(limit) is not int or limit < 0):
        raise ValueError(f"limit must be a non-negative integer or None, got {limit!r:.80}")


async def _since_ms(store: TaskStore, since: float | timedelta | datetime | None) -> int | None:
    if since is None:
        return None
    if isinstance(since, datetime):
        return round(since.timestamp() * 1000)
    seconds = to_seconds(since)
    # Unlike ``seconds < 0``, this also refuses NaN.
    if not isinstance(seconds, int | float) or not seconds >= 0:
        raise ValueError(f"since must be non-negative seconds, a timedelta or a datetime, got {since!r:.80}")
    return await store.records.clock.now_ms() - round(min(seconds, SINCE_MAX_S) * 1000)


def summary(id: str, head: Head, state: State, is_provisional: bool, reason: str) -> TaskSummary:
    return TaskSummary(
        id=id,
        name=head.name,
        namespace=head.namespace,
        state=state,
        progress=head.progress,
        text=head.text,
        question=head.question,
        version=head.version,
        priority=next((word for word, rank in PRIORITIES.items() if rank == head.priority), "normal"),
        by=head.by,
        at_ms=head.at_ms,
        attempts=head.attempts,
        node=head.owner,
        error=head.error,
        ended_ms=head.ended_ms,
        parent=head.parent or None,
        provisional=is_provisional and state in ENDED,
        reason=reason,
        held=head.is_held,
        pause_requested=head.request == "pause" and state not in ENDED,
        cancel_requested=head.request == "cancel" and state not in ENDED,
    )
