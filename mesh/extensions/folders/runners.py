"""Finds the nodes that run a folder's code (runners), and waits until they have loaded a pushed version."""

import asyncio
from contextlib import suppress
from typing import Any

import msgspec

from gossamer.mesh.base.errors import MeshError
from gossamer.mesh.base.waits import wait_until
from gossamer.mesh.core.extension import Context
from gossamer.mesh.extensions.agents.extension import AgentsExtension
from gossamer.mesh.extensions.folders.catalog import ANSWER_S, RETRY_S, Catalog
from gossamer.mesh.extensions.folders.head import Head
from gossamer.mesh.extensions.folders.names import OUTCOME, PREPARE, RUNS
from gossamer.transport.identity import NodeId

POLL_S = 5.0  # how long a runner holds a request that it cannot answer yet
DOWN_S = 20.0  # a runner that restarts has "left". One that is down for this long is no longer awaited


class Runner:
    """What this node reports about the folder that it runs.

    ``version`` is the loaded one, if any, and ``loaded_stamp`` is that of the push for which this process was started.
    """

    def __init__(self, folder: str, version: str | None, loaded_stamp: int = 0) -> None:
        self.folder = folder
        self._version = version
        self._loaded_stamp = loaded_stamp
        self._restart_for: tuple[bytes, int] | None = None  # the author and stamp of a push with --restart
        self._stamp = 0  # timestamp of the latest push with an outcome
        self._error: str | None = None
        self._has_started = version is None
        self._changed = asyncio.Event()

    def confirm_start(self) -> None:
        """Record that the agents accept calls. Outcomes wait for this, since a job may follow a push at once."""
        self._has_started = True
        self._changed.set()

    def request_restart(self, author: NodeId, stamp: int) -> None:
        """This takes effect only with the signed head of that push, so a restart needs the right to push code."""
        self._restart_for = (bytes(author), stamp)

    def must_restart_for(self, head: Head) -> bool:
        return self._restart_for == (head.author, head.stamp)

    def report(self, head: Head, error: str | None) -> None:
        self._stamp = head.stamp
        self._error = error
        self._changed.set()

    async def outcome(self, stamp: int) -> dict[str, Any] | None:
        """The outcome of that push or a later one, or None if there is none within ``POLL_S``."""
        if await wait_until(lambda: self._stamp >= stamp and self._has_started, self._changed, POLL_S):
            return {"version": self._version, "error": self._error, "restarted": self._loaded_stamp >= stamp}
        return None


async def find_runners(catalog: Catalog, name: str) -> tuple[list[NodeId], list[NodeId]]:
    """The online members that run the folder, and those that did not answer."""

    async def ask(member: NodeId) -> bool | None:
        try:
            return bool(await catalog.context.request(member, RUNS, name, timeout=ANSWER_S))
        except MeshError:
            return None

    members = catalog.members()
    answers = dict(zip(members, await asyncio.gather(*map(ask, members)), strict=True))
    return [member for member in members if answers[member]], [member for member in members if answers[member] is None]


async def prepare_runners(catalog: Catalog, runners: list[NodeId], stamp: int, restart: bool) -> list[list[str]]:
    """Announce a push before its head is published. Returns the caller and function of each job on these runners."""

    async def prepare(runner: NodeId) -> list[tuple[str, str]]:
        try:
            jobs = await catalog.context.request(runner, PREPARE, [stamp, restart], timeout=ANSWER_S)
            return msgspec.convert(jobs, list[tuple[str, str]])
        except MeshError, msgspec.ValidationError:
            return []  # its outcome shows whether it has restarted

    answers = await asyncio.gather(*map(prepare, runners))
    return [[*job] for job in sorted({job for jobs in answers for job in jobs})]


async def running_jobs(context: Context, viewer: NodeId) -> list[list[str]]:
    """The caller and function of each job on this node, in the namespaces that ``viewer`` may see."""
    agents = AgentsExtension.of(context.node).host.runners
    visible = [runner for agent, runner in agents.items() if context.rights.may_see(agent.namespace, viewer)]
    found = await asyncio.gather(*(runner.jobs.running() for runner in visible))
    named = {(context.members.name_of(job.caller), job.function) for jobs in found for job in jobs}
    return sorted(map(list, named))


def _latest_push(catalog: Catalog, label: str) -> Head | None:
    return catalog.get(label.partition("@")[0])


async def latest_versions(catalog: Catalog, labels: set[str]) -> dict[str, str]:
    """See ``Pushes``. It asks the members, since a script has no catalog, and a node may have missed a push."""
    await catalog.refresh()
    heads = {label: _latest_push(catalog, label) for label in labels}
    return {label: label if head is None else head.label for label, head in heads.items()}


async def load_error(catalog: Catalog, runner: NodeId, label: str) -> str | None:
    """See ``Pushes``."""
    if (head := _latest_push(catalog, label)) is not None:
        with suppress(MeshError):
            outcome = await catalog.context.request(runner, OUTCOME, head.stamp, timeout=POLL_S + ANSWER_S)
            if outcome and outcome["error"]:
                return str(outcome["error"])
    await catalog.pause(RETRY_S)
    return None


def outdated_runners(catalog: Catalog) -> list[dict[str, Any]]:
    """A row of ``node.explain()`` for each online member whose agents are not those of the latest push.

    A runner that was offline during a push fails to load it later, when no command waits for its outcome.
    """
    rows = {}
    for agent in AgentsExtension.of(catalog.context.node).list():
        head = _latest_push(catalog, agent.folder_version)
        if head is not None and head.label != agent.folder_version and agent.node.state == "alive":
            rows[agent.node.id] = {
                "kind": "outdated-runner",
                "member": agent.node.name,
                "folder": head.name,
                "runs": agent.folder_version,
                "latest": head.label,
            }
    return [*rows.values()]


async def wait_for_outcome(catalog: Catalog, runner: NodeId, stamp: int, timeout_s: float) -> dict[str, Any]:
    """Ask ``runner``, across its restarts, until it has loaded or refused the push with ``stamp``."""
    context = catalog.context
    deadline = context.clock() + timeout_s
    while True:
        with suppress(MeshError):
            if outcome := await context.request(runner, OUTCOME, stamp, timeout=POLL_S + ANSWER_S):
                return {key: outcome[key] for key in ("version", "error", "restarted")}
        peer = context.peers.get(runner)
        if peer is not None and peer.state == "down" and context.clock() - peer.since > DOWN_S:
            return {"version": None, "error": "the runner went offline, and loads the folder when it returns"}
        if context.clock() >= deadline:
            return {"version": None, "error": "it has not loaded the folder in time. See its log, or raise --timeout"}
        await catalog.pause(RETRY_S)
