"""The extension for agents: those that run on this node, and the calls that it makes."""

from __future__ import annotations

import builtins
from collections.abc import Callable, Coroutine, Iterable, Sequence
from typing import TYPE_CHECKING, Any

from gossamer.mesh.base.durations import CALL_S, to_seconds
from gossamer.mesh.control.server.extension import ClientsExtension
from gossamer.mesh.core.extension import Context, Extension
from gossamer.mesh.core.handler_ends import serve_call_ends
from gossamer.mesh.extensions.agents.metrics import AgentMetrics
from gossamer.mesh.extensions.agents.spaces import directory_spaces
from gossamer.transport.upkeep import UpkeepCall

if TYPE_CHECKING:
    from pathlib import Path

    from gossamer.mesh.extensions.agents.agent import Agent
    from gossamer.mesh.extensions.agents.call import Observers
    from gossamer.mesh.extensions.agents.chooser import Selector
    from gossamer.mesh.extensions.agents.host import Host, TaskRunner
    from gossamer.mesh.extensions.agents.job_versions import Pushes
    from gossamer.mesh.extensions.agents.records import AgentRecord
    from gossamer.transport.base import Timer

STALE_CHECK_S = 10.0  # delay after a membership change, by which this node has the directory (a guess)


class AgentsExtension(Extension):
    """Implements the agent methods of ``Node``. Other extensions set ``task_runner`` (tasks), ``pushes`` (folders)."""

    control = ("gossamer.mesh.extensions.agents.control",)
    task_runner: TaskRunner | None = None
    pushes: Pushes | None = None

    def __init__(self) -> None:
        self.added: builtins.list[Agent] = []  # they start again with the node
        self.on_answered: Observers = []  # of the current run
        self.awaited_crew: set[Path] = set()  # data directories of the crew's other nodes, until they have warmed up
        self._folder_version = ""
        self._is_outdated = False
        self._host: Host | None = None
        self._stale_check: Timer | None = None
        self._unwatch: Callable[[], None] | None = None

    def open(self, context: Context) -> None:
        super().open(context)
        ClientsExtension.of(context.node).agents = self
        self._metrics = AgentMetrics(context.metrics, lambda: self._host.runners.values() if self._host else ())
        serve_call_ends(context)

    def start(self) -> None:
        for each in self.added:
            self.host.add(each)
        if self.context.peers[self.context.id].has_disk:
            self._unwatch = self.context.on_members(self._look_soon)
            self._unlist_stale_agents()

    def _look_soon(self) -> None:
        if self._stale_check is None:
            self._stale_check = self.context.call_later(STALE_CHECK_S, UpkeepCall(self._unlist_stale_agents))

    def _unlist_stale_agents(self) -> None:
        """Unlist the agents that a crash has left in the directory. After a restore, only others have that record."""
        self._stale_check = None
        me = str(self.context.id)
        spaces = directory_spaces(self.context)
        if self._host is None and any(each.has_space(name) and each.space(name).get(me) for each, name in spaces):
            self.host.publish()

    def close(self) -> None:
        if self._unwatch is not None:
            self._unwatch()
        if self._stale_check is not None:
            self._stale_check.cancel()
            self._stale_check = None
        host, self._host, self.on_answered = self._host, None, []
        if host is not None:
            host.close()
        super().close()

    @property
    def host(self) -> Host:
        """The running agents and the directory, created at first use."""
        if self._host is None:
            from gossamer.mesh.extensions.agents.host import Host

            self._host = Host(self.context, self.task_runner, self._metrics, self.on_answered)
            self._host.folder_version = self._folder_version
            self._host.is_outdated = self._is_outdated
        return self._host

    @property
    def is_warming_up(self) -> bool:
        """Whether an agent on this node has yet to finish its warm-up."""
        return self._host is not None and not all(runner.has_warmed_up for runner in self._host.runners.values())

    def set_folder_version(self, version: str, *, is_outdated: bool = False) -> None:
        """Publish the folder and version that this node's code comes from. The node need not be running yet.

        ``is_outdated``: it has failed to load a later version, so calls and new tasks should ask it last.
        """
        from gossamer.mesh.extensions.agents.records import TITLE_CHARS_MAX

        self._folder_version = version[-TITLE_CHARS_MAX:]
        self._is_outdated = is_outdated
        if self._host is not None:
            self._host.folder_version = self._folder_version
            self._host.is_outdated = is_outdated
            self._host.publish()

    def add(self, agent: Agent) -> Agent:
        if agent not in self.added:
            if self._context is not None:
                self.host.add(agent)
            else:
                from gossamer.mesh.extensions.agents.records import check_listable

                check_listable(agent.entry(), [each.entry() for each in self.added])
            self.added.append(agent)
            agent.added_to.add(self)
        return agent

    def refresh(self, agent: Agent) -> None:
        if (host := self._host) is not None:
            host.refresh(agent)

    def list(
        self, capability: str | None = None, *, type: str | None = None, tag: str | None = None,
        namespace: str | None = None,
    ) -> builtins.list[AgentRecord]:  # fmt: skip
        visible = (each for each in self.host.directory.records() if self.context.rights.may_see(each.namespace))
        return matching(visible, capability, type=type, tag=tag, namespace=namespace)

    def by_key(self) -> dict[str, AgentRecord]:
        """See ``AgentListing``."""
        return {f"{agent.namespace}/{agent.name}/{agent.node.id}": agent for agent in self.list()}

    def watch(self, callback: Callable[[], None]) -> Callable[[], None]:
        """See ``AgentListing``."""
        return self.host.directory.watchers.add(callback)

    def call(
        self, capability: str, arguments: Any = None, *, timeout: float | None = CALL_S, retries: int | None = None,
        stream: bool = False, returns: Any = None, **selected: Any,
    ) -> Any:  # fmt: skip
        """Implement ``Node.call``. ``selected`` has the fields of a ``Selector``."""
        caller, selector, timeout = self.host.caller, _selector(capability, **selected), to_seconds(timeout)
        if stream:
            return caller.stream(selector, arguments, returns, timeout)
        return caller.call(selector, arguments, timeout=timeout, retries=retries, returns=returns)

    def call_each(
        self,
        capability: str,
        items: Iterable[Any],
        *,
        namespace: str,
        version: str | None,
        tags: Sequence[str],
        agent: str | None,
        **options: Any,
    ) -> Coroutine[Any, Any, builtins.list[Any]]:
        from gossamer.mesh.extensions.agents.parallel_map import ParallelMap

        selector = _selector(capability, namespace=namespace, version=version, tags=tags, agent=agent)
        host = self.host
        return ParallelMap(self.context, host.directory, host.caller, self.pushes, selector, [*items], **options).run()

    def explain(self, capability: str, **selected: Any) -> builtins.list[dict[str, Any]]:
        self.context.within(selected.get("namespace", "default"))
        return self.host.caller.chooser.explain(_selector(capability, **selected))


def matching(
    agents: Iterable[AgentRecord], capability: str | None, *, type: str | None, tag: str | None, namespace: str | None
) -> builtins.list[AgentRecord]:
    """Those of ``agents`` that pass all filters."""
    return [
        each
        for each in agents
        if (capability is None or capability in each.capabilities)
        and (type is None or each.type == type)
        and (tag is None or tag in each.tags or any(tag in offer.tags for offer in each.capabilities.values()))
        and (namespace is None or each.namespace == namespace)
    ]


def _selector(capability: str, **selected: Any) -> Selector:
    from gossamer.mesh.extensions.agents.chooser import Selector

    if callable(capability):
        raise TypeError(
            f"capability must be a name, got {capability!r}. Functions are not sent to other nodes: "
            "offer it there with @agent.capability(NAME), and pass that name"
        )
    return Selector(capability=capability, **selected)
