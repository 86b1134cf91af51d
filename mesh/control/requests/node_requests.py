"""The control requests about the node itself and its members."""

import os
from collections.abc import Callable, Iterable
from typing import Annotated, Any

from msgspec import Meta

from gossamer.mesh.base.dangers import Danger
from gossamer.mesh.base.own_mesh import pytest_run
from gossamer.mesh.control.server.extension import ClientsExtension
from gossamer.mesh.control.server.process import Process
from gossamer.mesh.core.control_request import (
    ControlQuery,
    ControlRequest,
    DangerousRequest,
    Name,
    member,
)
from gossamer.mesh.core.diagnosis import Finding, diagnose
from gossamer.mesh.core.member_health import health, offline_members
from gossamer.mesh.core.node import CoreNode
from gossamer.transport.identity import NodeId


async def diagnosis(node: CoreNode) -> list[Finding]:
    """The current findings of ``gossamer doctor``."""
    return diagnose(await Status().answer(node), await Members().answer(node), await Explain().answer(node))


def _merged(reports: Iterable[Callable[[], dict[str, Any]]]) -> dict[str, Any]:
    return {name: value for report in reports for name, value in report().items()}


class Status(ControlQuery, frozen=True, tag="status"):
    """The identity and state of the node. ``with_test_run`` adds the pytest run that has started it, or None."""

    with_test_run: bool = False

    async def answer(self, node: CoreNode) -> Any:
        process = Process.of(node)
        members = node.members()
        states = {state: sum(each.state == state for each in members) for state in ("alive", "suspect", "down", "left")}
        spaces = node._partial_spaces()
        joins = node._joins()
        return {
            "id": str(node.id), "name": node.name, "mesh": node.mesh_name, "addresses": list(node.addresses),
            "data": str(process.data), "pid": os.getpid(), "version": process.version, "members": states,
            "loopback_only": node.is_loopback_only, "chaos": process.chaos, "metrics": process.metrics(),
            "join_state": node.join_state, "profile": node._profile,
            "has_secret_file": bool(process.invitation.get("secret_file")),
            **_merged(process.context.reports.status), **({"spaces": spaces} if spaces else {}),
            **({"joins": joins} if joins else {}), **process.standing(),
            **({"test_run": pytest_run(None)} if self.with_test_run else {}),
        }  # fmt: skip


class Members(ControlQuery, frozen=True, tag="members"):
    """All members that the node knows, itself included. ``with_lag`` asks them how far "behind" they are."""

    with_lag: bool = False
    with_offline: bool = False  # adds those that the node knows only from its disk

    async def answer(self, node: CoreNode) -> Any:
        lags = await ClientsExtension.of(node).lags.measure() if self.with_lag else {}
        context = Process.of(node).context
        trust = context.rights.trust
        known = health(context)
        rows = {member.id: member.as_dict() | known[member.id] for member in node.members()}
        if self.with_offline:
            rows |= offline_members(context)
            rows = dict(sorted(rows.items(), key=lambda item: item[1]["name"]))
        return [{**row, "behind": lags.get(id), **(trust.describe(id) if trust else {})} for id, row in rows.items()]


class Explain(ControlQuery, frozen=True, tag="explain"):
    """Why the node did or did not reach each peer."""

    async def answer(self, node: CoreNode) -> Any:
        return [*node.explain(), *Process.of(node).noticed]


class Invite(ControlRequest, frozen=True, tag="invite"):
    """What another node of this user needs to join through this one; the secret only as the name of its file."""

    async def answer(self, node: CoreNode) -> Any:
        trust = Process.of(node).context.rights.trust
        return {
            **({"needs_invite": True} if trust and not trust.is_mixed else {}),
            "mesh": node.mesh_name,
            "name": node.name,
            "addresses": list(node.addresses),
            **Process.of(node).invitation,
            **_merged(Process.of(node).context.reports.invite),
        }


class Admission(ControlRequest, frozen=True, tag="admission"):
    """What a client of this user needs to connect to this node, and to others if it fails."""

    async def answer(self, node: CoreNode) -> Any:
        mesh = Process.of(node).context.mesh
        keys = {"name": mesh.name, "tag": mesh.tag, "id": mesh.id, "proof_key": mesh.proof_key}
        own = Process.of(node).context.rights.admission
        invited = {} if own is None else {"charter": own.trust.root.raw, "seed": own.local_seed}
        return {"mesh": keys, "addresses": list(node.addresses), "id": str(node.id), **invited}


class Retire(DangerousRequest, frozen=True, tag="retire"):
    """Declare that a member will not return, and close its logs."""

    member: Name

    async def danger(self, node: CoreNode) -> Danger | None:
        _, danger = node._plan_retirement(member(self.member))
        return danger

    async def answer(self, node: CoreNode) -> Any:
        node.retire(member(self.member))
        return True


class Partition(ControlRequest, frozen=True, tag="cut"):
    """Block all traffic to and from these nodes (``up --chaos`` only)."""

    nodes: Annotated[list[Name], Meta(max_length=1024)]

    async def answer(self, node: CoreNode) -> Any:
        Process.of(node).check_chaos()
        node.chaos_cut([NodeId.parse(each) for each in self.nodes])
        return True


class Heal(ControlRequest, frozen=True, tag="heal"):
    """Undo ``Partition`` (``up --chaos`` only)."""

    async def answer(self, node: CoreNode) -> Any:
        Process.of(node).check_chaos()
        node.chaos_heal()
        return True
