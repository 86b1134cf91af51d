"""The state of a task and why it waits, from its status and from what is known of members and agents."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from datetime import UTC, datetime

from mesh.agents.records import AgentRecord
from mesh.tasks.assigner import node_id
from mesh.tasks.status import ENDED, State, Status
from mesh.transport.identity import NodeId

NAMES_SHOWN = 5
LAST_S = 253_402_300_799  # the end of the year 9999, which is the last one of a datetime


class Reasons:
    """``is_present``: whether a member is alive or only suspected. ``wall_ms``: the time of this machine."""

    def __init__(
        self,
        is_present: Callable[[NodeId], bool],
        agents: Callable[[], Iterable[AgentRecord]],
        wall_ms: Callable[[], int],
    ) -> None:
        self._is_present, self._agents, self._wall_ms = is_present, agents, wall_ms

    def state_of(self, status: Status) -> State:
        """Its state, with what this node knows of its owner."""
        return self._state(status.state, status.epoch[1], status.state == "pending")

    def _state(self, state: State, owner: str, is_released: bool) -> State:
        if not owner or state in ENDED or is_released or state == "paused" or self._is_present(node_id(owner)):
            return state
        return "recovering"

    def reason_of(self, status: Status, missing: list[str]) -> str:
        """Why it makes no progress now. ``missing``: the keepers that it needs for a majority."""
        reason = self._reason(status)
        if not missing or (status.is_over and not status.is_provisional):
            return reason
        what = (
            "its end is provisional until it reaches" if status.is_over else "a `once`, an answer or a cancel waits for"
        )
        return "; ".join(filter(None, (reason, f"{what} a majority of its keepers: {', '.join(missing)}")))

    def _reason(self, status: Status) -> str:
        request = status.request
        match state := self.state_of(status):
            case "unknown":
                return "its keepers were not asked yet"
            case "processing" if status.is_joining and not status.is_busy:
                names = [name for name, each in status.child_records.items() if each.end is None]
                more = f" and {len(names) - NAMES_SHOWN} more" if names[NAMES_SHOWN:] else ""
                shown = ", ".join(f"{each!r:.80}" for each in names[:NAMES_SHOWN])
                return f"it waits for a child; open are {shown}{more}" if names else ""
            case "waiting_input":
                return f"it waits for an answer to {', '.join(repr(each.name) for each in status.open_questions)}"
            case "paused" | "pending" | "recovering" if request.do == "pause":
                return f"it was paused by {request.by}" if request.by else "it was paused"
            case "scheduled":
                return "it sleeps"
            case "retrying":
                return f"an attempt failed, and the next one begins soon: {status.attempts[-1].error}"
            case "pending" if status.released is not None and status.released.next_ms is not None:
                return status.left
            case "pending" if not status.starts and (start_ms := status.task.start_ms or 0) > self._wall_ms():
                start = datetime.fromtimestamp(min(start_ms / 1000, LAST_S), UTC)
                return f"it starts at {start:%Y-%m-%d %H:%M:%S} UTC"
            case "recovering" | "pending":
                cause = "its node was restarted" if status.is_orphaned else "its node does not answer"
                return (f"{cause}, and " if state == "recovering" else "") + self._why_pending(status)
        return ""

    def _why_pending(self, status: Status) -> str:
        task, version = status.task, status.version
        named = [
            (each, offer)
            for each in self._agents()
            for offer in each.tasks
            if (each.namespace, offer.name) == (task.namespace, task.name) and task.agent in (None, each.name)
        ]
        if not named:
            agent = "no agent" if task.agent is None else f"no agent named {task.agent!r}"
            return f"{agent} offers the task {task.name!r} in the namespace {task.namespace!r}"
        fit = [each for each, offer in named if offer.version == (version or "") or not (version or status.starts)]
        if not fit and version is None:
            return f"it began without a version, and no agent offers the task {task.name!r} without one"
        if not fit:
            return f"no agent offers version {version} of the task {task.name!r}"
        if not any(each.is_callable and not each.stale for each in fit):
            states = ", ".join(dict.fromkeys(each.state if each.ready else "not ready" for each in fit))
            return f"no agent that offers it takes tasks now: {states}"
        return "the agents that offer it are full, or about to begin it"
