"""The state of a task and why it waits, from its status and from what is known of members and agents."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from datetime import UTC, datetime

from mesh.transport.identity import NodeId
from mesh.work.agents.records import AgentRecord
from mesh.work.tasks.journal.head import ENDED, State
from mesh.work.tasks.journal.status import Status
from mesh.work.tasks.scheduling.assigner import node_id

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
        return self._state(status.state, status.epoch[1], status.state == "pending", status.request.do)

    def _state(self, state: State, owner: str, is_released: bool, request: str) -> State:
        if not owner or state in ENDED or is_released or state == "paused":
            return state
        if state != "recovering" and self._is_present(node_id(owner)):
            return state
        return "paused" if request == "pause" else "recovering"  # no node takes a paused task over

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
            case "processing" | "scheduled" if status.is_queued:
                return "it is ready to continue, and waits for a free slot of its agent on its node"
            case "processing" if status.is_joining and not status.is_busy:
                return self._why_joining(status)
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

    def _why_joining(self, status: Status) -> str:
        children = [each.started for each in status.child_records.values() if each.end is None]
        if not children:
            return ""
        more = f" and {len(children) - NAMES_SHOWN} more" if children[NAMES_SHOWN:] else ""
        shown = ", ".join(f"{each.name!r:.80}" for each in children[:NAMES_SHOWN])
        kinds = dict.fromkeys((each.namespace, each.task, each.version, each.agent) for each in children)
        lack = next(filter(None, (self._offering(*each)[1] for each in kinds)), "")
        return f"it waits for a child; open are {shown}{more}" + (lack and f"; {lack}")

    def _offering(
        self, namespace: str, name: str, version: str | None, agent: str | None
    ) -> tuple[list[AgentRecord], str]:
        """The agents that offer this task, or else what is lacking. ``version``: None for any, "" for none."""
        named = [
            (each, offer)
            for each in self._agents()
            for offer in each.tasks
            if (each.namespace, offer.name) == (namespace, name) and agent in (None, each.name)
        ]
        if not named:
            who = "no agent" if agent is None else f"no agent named {agent!r}"
            return [], f"{who} offers the task {name!r} in the namespace {namespace!r}"
        if fit := [each for each, offer in named if version in (None, offer.version)]:
            return fit, ""
        if version:
            return [], f"no agent offers version {version} of the task {name!r}"
        return [], f"no agent offers the task {name!r} without a version"

    def _why_pending(self, status: Status) -> str:
        task, began_without = status.task, status.version is None and status.starts > 0
        fit, lack = self._offering(task.namespace, task.name, "" if began_without else status.version, task.agent)
        if lack and began_without and self._offering(task.namespace, task.name, None, task.agent)[0]:
            return f"it began without a version, and no agent offers the task {task.name!r} without one"
        if lack:
            return lack
        if not any(each.is_callable and not each.stale for each in fit):
            states = ", ".join(dict.fromkeys(each.state if each.ready else "not ready" for each in fit))
            return f"no agent that offers it takes tasks now: {states}"
        if status.request.do == "cancel" and status.starts:
            return "it was canceled, and waits for a free slot of an agent for its clean-up"
        return "the agents that offer it are full, or about to begin it"
