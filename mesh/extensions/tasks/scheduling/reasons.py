"""Computes the state that users see of a task, and the reason why it waits, from its status and the membership."""

from collections.abc import Callable, Iterable
from datetime import UTC, datetime
from functools import cache
from typing import NamedTuple

from gossamer.mesh.extensions.agents.records import AgentRecord
from gossamer.mesh.extensions.tasks.journal.head import ENDED, RESTORED, Head, State, restored_state
from gossamer.mesh.extensions.tasks.journal.operation_names import shown_names
from gossamer.mesh.extensions.tasks.journal.status import Status
from gossamer.mesh.extensions.tasks.scheduling.open_task import node_id
from gossamer.mesh.extensions.tasks.scheduling.queue import Kind
from gossamer.transport.identity import NodeId

LAST_S = 253_402_300_799  # the end of the year 9999, which is the last one of a datetime


class Offering(NamedTuple):
    """The agents that offer a kind of task. If there are none, ``lack`` describes what is missing."""

    agents: list[AgentRecord]
    lack: str = ""


class Reasons:
    """Explains tasks to a user, on a node or in a client.

    ``member_state`` returns the state of a member, if it is known. ``wall_ms`` returns the time of this machine.
    """

    def __init__(
        self,
        member_state: Callable[[NodeId], str | None],
        agents: Callable[[], Iterable[AgentRecord]],
        wall_ms: Callable[[], int],
    ) -> None:
        self._member_state = member_state
        self._agents = agents
        self._wall_ms = wall_ms

    def state_of(self, status: Status) -> State:
        """Return the state of a task, corrected by what this node knows of its owner."""
        if status.is_restored:
            return restored_state(status.state)
        _, owner = status.epoch
        is_released = status.state == "pending"
        return self._state(status.state, owner, is_released, status.request.do, status.owner.parked is not None)

    def _state(self, state: State, owner: str, is_released: bool, request: str, is_parked: bool) -> State:
        if not owner or state in ENDED or is_released or state == "paused":
            return state
        owner_state = self._member_state(node_id(owner))
        if is_parked and owner_state != "down":
            return state
        # An owner that crashes writes nothing, so the journal alone would show the task as running.
        if state != "recovering" and owner_state in ("alive", "suspect"):
            return state
        # No node takes a task over after a request to pause it, so it is not recovering.
        return "paused" if request == "pause" else "recovering"

    def reason_of(self, status: Status, missing: list[str]) -> str:
        """Return why a task makes no progress now. ``missing`` describes the keepers that it needs for a majority."""
        reason = self._reason(status)
        is_settled = status.is_over and not status.is_provisional
        if not missing or is_settled:
            return reason
        majority = f"a majority of its keepers: {', '.join(missing)}"
        if status.is_over:
            blocked = f"its end is provisional until it reaches {majority}"
        else:
            blocked = f"a `once`, an answer or a cancel waits for {majority}"
        return f"{reason}; {blocked}" if reason else blocked

    def _reason(self, status: Status) -> str:
        if status.is_restored:
            return RESTORED.format(id=status.id)
        state = self.state_of(status)
        match state:
            case "unknown":
                return "its keepers were not asked yet"
            case "pending" if status.call_records.hold:
                return status.call_records.hold
            case "processing" | "scheduled" if status.owner.is_queued:
                return "it is ready to continue, and waits for a free slot of its agent on its node, or a rate limit"
            case "processing" | "scheduled" if status.submission.key_obstacle:
                return f"a `once` or a child waits until its key is settled: {status.submission.key_obstacle}"
            case _ if status.is_undoing:
                return self._why_undoing(status)
            case "processing" if status.is_joining and not status.owner.is_busy:
                return self._why_joining(status)
            case "processing" if status.owner.is_backing_off and status.operations.failed_tries:
                last = next(reversed(status.operations.failed_tries.values())).last
                return f"the step {last.name!r:.80} is tried again {last.pause_ms / 1000:g} s after {last.error:.200}"
            case "waiting_input":
                names = ", ".join(repr(question.name) for question in status.asking)
                return f"it waits for an answer to {names}"
            case "scheduled" if status.awaited_signals:
                names = ", ".join(dict.fromkeys(repr(wait.name) for wait in status.awaited_signals))
                return f"it waits for the signal {names}"
            case "failed" if status.onces.late_results and status.can_retry:
                names = shown_names(status.onces.late_results)
                return f"the result of {names} came late: `gossamer task retry {status.id}` continues with it"
            case "canceled" if status.call_records.hold:
                return f"its clean-up has yet to run: {status.call_records.hold}"
            case "retrying":
                return f"an attempt failed, and the next one begins soon: {status.attempts[-1].error}"
            case "pending" if status.owner.released is not None and status.owner.released.next_ms is not None:
                return status.left
        return self._short_reason(status.head(), state, self._offering)

    def short_reasons(self) -> Callable[[Head, State], str]:
        """Return a function that explains the tasks of one list, as far as their heads allow."""
        offering = cache(self._offering)
        return lambda head, state: self._short_reason(head, state, offering)

    def _short_reason(self, head: Head, state: State, offering: Callable[[Kind], Offering]) -> str:
        match state:
            case "paused" | "pending" | "recovering" if head.request == "pause":
                return f"it was paused by {head.request_by}" if head.request_by else "it was paused"
            case "canceled" if head.cleanup_state is not None:
                return "its clean-up is running, or waits for an agent; `gossamer task cancel --force` skips it"
            case "failed" if head.cleanup_state is not None:
                return "a `once` or a thread of it still runs, and a retry or the undos wait for that"
            case "failed" | "canceled" if head.next_undo is not None:
                return f"it is being undone, by {head.next_undo!r:.80}"
            case _ if head.is_held:
                return head.left or "it is held, and is being replayed"
            case "processing" if head.held_child:
                return _held_child(head.held_child)
            case "processing" if head.is_joining and not head.is_busy:
                return "it waits for a child"
            case "waiting_input":
                return f"it waits for an answer to {head.question!r}"
            case "scheduled":
                return f"it waits for the signal {head.signal!r}" if head.signal else "it sleeps"
            case "retrying":
                return "an attempt failed, and the next one begins soon"
            case "pending" if head.left and head.delay_ms:
                return head.left
            case "pending" if head.start_ms is not None and head.start_ms > self._wall_ms():
                start = datetime.fromtimestamp(min(head.start_ms / 1000, LAST_S), UTC)
                return f"it starts at {start:%Y-%m-%d %H:%M:%S} UTC"
            case "pending":
                return _why_pending(head, offering)
            case "recovering":
                cause = "its node was restarted" if head.state == "recovering" else "its node does not answer"
                return f"{cause}, and {_why_pending(head, offering)}"
        return ""

    def _why_undoing(self, status: Status) -> str:
        undo = status.undos.pending[-1]
        if not status.undos.started and status.owner.silent_at:
            return "its undos begin when a worker that fell silent has answered or is retired, or after an hour"
        if not status.undos.started and status.child_records:
            return "its undos begin when its children have ended"
        reason = f"it is being undone, by {undo.name!r:.80} ({undo.id})"
        lack = self._offering(Kind(undo.namespace, undo.task, None, None)).lack
        return f"{reason}; {lack}" if lack else reason

    def can_run(self, status: Status) -> bool:
        """Return whether a reachable node has an agent for a task that has started, and that task is not held."""
        task = status.task
        agents = self._offering(Kind(task.namespace, task.name, status.version or "", task.agent)).agents
        is_reachable = any(self._member_state(agent.node.id) in ("alive", "suspect") for agent in agents)
        return is_reachable and not status.call_records.hold

    def _why_joining(self, status: Status) -> str:
        children = [child.started for child in status.child_records.values() if child.end is None]
        if not children:
            return ""
        reason = f"it waits for a child; open are {shown_names(child.name for child in children)}"
        if status.child_records.held:
            return f"{reason}; {_held_child(status.child_records.first_held)}"
        kinds = dict.fromkeys(Kind(child.namespace, child.task, child.version, child.agent) for child in children)
        for kind in kinds:
            lack = self._offering(kind).lack
            if lack:
                return f"{reason}; {lack}"
        return reason

    def _offering(self, kind: Kind) -> Offering:
        offers = [
            (agent, offer)
            for agent in self._agents()
            if agent.namespace == kind.namespace and kind.agent in (None, agent.name)
            for offer in agent.tasks
            if offer.name == kind.name
        ]
        if not offers:
            subject = "no agent" if kind.agent is None else f"no agent named {kind.agent!r}"
            return Offering([], f"{subject} offers the task {kind.name!r} in the namespace {kind.namespace!r}")
        agents = [agent for agent, offer in offers if kind.version in (None, offer.version)]
        if agents:
            return Offering(agents)
        if kind.version:
            return Offering([], f"no agent offers version {kind.version} of the task {kind.name!r}")
        return Offering([], f"no agent offers the task {kind.name!r} without a version")


def _held_child(id: str) -> str:
    return f"a task below it is held: see `gossamer task show {id}`"


def _why_pending(task: Head, offering: Callable[[Kind], Offering]) -> str:
    began_without_version = task.version is None and task.starts > 0
    version = "" if began_without_version else task.version
    agents, lack = offering(Kind(task.namespace, task.name, version, task.agent))
    if lack:
        any_version = Kind(task.namespace, task.name, None, task.agent)
        if began_without_version and offering(any_version).agents:
            return f"it began without a version, and no agent offers the task {task.name!r} without one"
        return lack
    if not any(agent.is_callable and not agent.stale for agent in agents):
        states = ", ".join(dict.fromkeys(agent.state if agent.ready else "not ready" for agent in agents))
        return f"no agent that offers it takes tasks now: {states}"
    if task.request == "cancel" and task.starts:
        return "it was canceled, and waits for a free slot of an agent for its clean-up"
    return "the agents that offer it are full, or about to begin it, or it waits for the end of a rate limit"
