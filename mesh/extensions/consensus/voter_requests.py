"""The control requests of ``gossamer voters``. Each but ``voters.status`` answers with the list of voters.

``mesh.extensions.consensus.group`` is imported late, so that a mesh without voters never loads it.
"""

from __future__ import annotations

from dataclasses import asdict
from typing import TYPE_CHECKING, Any, ClassVar

from gossamer.mesh.base.dangers import Danger
from gossamer.mesh.core.control_request import ControlQuery, ControlRequest, DangerousRequest, Name, Seconds
from gossamer.mesh.core.node import CoreNode
from gossamer.mesh.extensions.consensus.base.rights import VOTE
from gossamer.mesh.extensions.consensus.extension import ConsensusExtension
from gossamer.mesh.trust.policy import Need
from gossamer.mesh.trust.statements import Role

if TYPE_CHECKING:
    from gossamer.mesh.extensions.consensus.group.directory import Directory
    from gossamer.mesh.extensions.consensus.group.status import Voter
    from gossamer.mesh.extensions.consensus.group.voters import Voters


def _row(voter: Voter) -> dict[str, Any]:
    return {**asdict(voter), "id": str(voter.id)}


def _directory(node: CoreNode) -> Directory:
    return ConsensusExtension.of(node).group.directory


class VotersRequest(ControlRequest, frozen=True, kw_only=True):
    for_clients = True
    right: ClassVar[Role | Need] = VOTE
    timeout: Seconds = 30.0

    async def answer(self, node: CoreNode) -> list[dict[str, Any]]:
        consensus = ConsensusExtension.of(node)
        if not isinstance(self, BootstrapVoters):  # that one can leave etcd, and checks by itself
            consensus.require_voters()
        voters = consensus.voters
        await self.change(voters)
        return [*map(_row, await voters.list(timeout=min(1.0, self.timeout)))]

    async def change(self, voters: Voters) -> None:
        """What happens before the voters are listed."""


class ListVoters(VotersRequest, frozen=True, tag="voters.list"):
    right = "reader"
    repeatable = True


class BootstrapVoters(VotersRequest, DangerousRequest, frozen=True, tag="voters.found"):
    names: list[Name]
    force: bool = False

    async def danger(self, node: CoreNode) -> Danger:
        from gossamer.mesh.extensions.consensus.group import dangers

        return dangers.bootstrap(_directory(node), self.names, self.force)

    async def change(self, voters: Voters) -> None:
        await voters.found(*self.names, force=self.force, timeout=self.timeout)


class AddVoter(VotersRequest, DangerousRequest, frozen=True, tag="voters.add"):
    name: Name

    async def danger(self, node: CoreNode) -> Danger:
        from gossamer.mesh.extensions.consensus.group import dangers

        return dangers.addition(self.name)

    async def change(self, voters: Voters) -> None:
        await voters.add(self.name, timeout=self.timeout)


class RemoveVoter(VotersRequest, DangerousRequest, frozen=True, tag="voters.remove"):
    name: Name

    async def danger(self, node: CoreNode) -> Danger:
        from gossamer.mesh.extensions.consensus.group import dangers

        return dangers.removal(_directory(node), self.name)

    async def change(self, voters: Voters) -> None:
        await voters.remove(self.name, timeout=self.timeout)


class ReplaceVoter(VotersRequest, DangerousRequest, frozen=True, tag="voters.replace"):
    old: Name
    new: Name

    async def danger(self, node: CoreNode) -> Danger:
        from gossamer.mesh.extensions.consensus.group import dangers

        return dangers.replacement(self.old, self.new)

    async def change(self, voters: Voters) -> None:
        await voters.replace(self.old, self.new, timeout=self.timeout)


class ChooseVoters(VotersRequest, DangerousRequest, frozen=True, tag="voters.choose"):
    group: Name

    async def danger(self, node: CoreNode) -> Danger:
        from gossamer.mesh.extensions.consensus.group import dangers

        return dangers.choice(_directory(node), _directory(node).group_named(self.group))

    async def change(self, voters: Voters) -> None:
        await voters.choose(self.group, timeout=self.timeout)


class RecoverVoters(VotersRequest, DangerousRequest, frozen=True, tag="voters.recover"):
    force: bool = False

    async def danger(self, node: CoreNode) -> Danger:
        from gossamer.mesh.extensions.consensus.group import dangers

        return dangers.recovery(self.force)

    async def change(self, voters: Voters) -> None:
        await voters.recover(force=self.force, timeout=self.timeout)


class VotersStatus(ControlQuery, frozen=True, tag="voters.status"):
    timeout: Seconds = 0.5

    async def answer(self, node: CoreNode) -> list[dict[str, Any]]:
        extension = ConsensusExtension.of(node)
        groups = await extension.group.voters.status(timeout=self.timeout) if extension.has_voters else []
        return [{**asdict(each), "voters": [*map(_row, each.voters)]} for each in groups]
