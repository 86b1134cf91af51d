"""Keeps a ``call_each`` job from sending items to runners (``gossamer run --folder``) whose code is outdated.

A runner that has missed a push starts with its old code, and cannot know that until it meets a member that has the
push. So the job decides: it looks up the latest push, and only then gives items to runners.
"""

import asyncio
from collections.abc import Callable
from typing import Protocol

from gossamer.mesh.base.loggers import escaping_logger
from gossamer.mesh.core.extension import Context
from gossamer.mesh.extensions.agents.directory import Offer
from gossamer.transport.identity import NodeId

log = escaping_logger("gossamer.agents")


class Pushes(Protocol):
    """The interface to the folders extension. A version is a label such as "code@ab12cd34"."""

    async def latest_versions(self, versions: set[str]) -> dict[str, str]:
        """Map each version to the latest one of its folder, or to itself if that folder does not exist."""

    async def load_error(self, runner: NodeId, version: str) -> str | None:
        """Why ``runner`` keeps ``version`` instead of the latest one. None, after a pause, if it may still load it."""


class JobVersions:
    """The code versions that one job may use. ``accepted`` has each that was the latest at some time during the job.

    If all runners have failed to load the latest push, it has their versions too: a bad push must not stop all work.
    """

    def __init__(
        self, context: Context, pushes: Pushes, offers: Callable[[], list[Offer]], on_accepted: Callable[[], None]
    ) -> None:
        self._context = context
        self._pushes = pushes
        self._offers = offers  # of all versions
        self._on_accepted = on_accepted
        self._latest: dict[str, str] = {}  # by each version that was looked up
        self._warned: set[NodeId] = set()
        self._has_had_provider = False  # with an accepted version, so older code is never a substitute
        self._changed = asyncio.Event()
        self._following: asyncio.Task[None] | None = None
        self.accepted = {""}  # code that comes from no folder

    @property
    def is_looking_up(self) -> bool:
        """Whether a runner waits for the answer whether its version is the latest."""
        return any(version not in self._latest for version in self._excluded().values())

    def on_providers(self, group: asyncio.TaskGroup) -> None:
        """Handle a change of providers. A job without folder runners starts no task, and sends no request."""
        self._changed.set()
        if self._following is None and self._excluded():
            self._following = group.create_task(self._follow())

    def close(self) -> None:
        if self._following is not None:
            self._following.cancel()

    async def _follow(self) -> None:
        """Check the versions of runners as they join and leave, until cancelled."""
        judged: dict[NodeId, str] = {}
        while True:
            self._changed.clear()
            excluded = self._excluded()
            self._has_had_provider |= any(node not in excluded for node, _, _ in self._offers())
            if not excluded.items() <= judged.items():
                judged = excluded
                await self._look_up(excluded)
            elif excluded and not self._has_had_provider:
                await self._fall_back(excluded)
            else:
                judged = excluded
                self._warn_of_excluded(excluded)
                await self._changed.wait()

    def _excluded(self) -> dict[NodeId, str]:
        versions = {node: entry.folder_version for node, entry, _ in self._offers()}
        return {node: version for node, version in versions.items() if version not in self.accepted}

    def _accept(self, versions: set[str]) -> None:
        if not versions <= self.accepted:
            self.accepted.update(versions)
            self._on_accepted()

    async def _look_up(self, runners: dict[NodeId, str]) -> None:
        self._latest |= await self._pushes.latest_versions({*runners.values()})
        self._accept({*self._latest.values()})

    async def _fall_back(self, runners: dict[NodeId, str]) -> None:
        errors = await asyncio.gather(*(self._pushes.load_error(*runner) for runner in runners.items()))
        if not all(errors):
            await self._look_up(runners)  # a further push may have restored their version
            self._warn_of_excluded({node: version for node, version in runners.items() if version not in self.accepted})
        elif all(runners.get(node) == entry.folder_version for node, entry, _ in self._offers()):
            for (node, version), error in zip(runners.items(), errors, strict=True):
                log.warning(
                    "call_each uses the outdated %s on %s, since no runner has loaded %s: %s",
                    version,
                    self._context.members.name_of(node),
                    self._latest[version],
                    error,
                )
            self._accept({*runners.values()})

    def _warn_of_excluded(self, runners: dict[NodeId, str]) -> None:
        for node in sorted(runners.keys() - self._warned):
            self._warned.add(node)
            log.warning(
                "%s runs the outdated %s, so call_each gives it no items until it has loaded %s",
                self._context.members.name_of(node),
                runners[node],
                self._latest[runners[node]],
            )
