"""Scales a crew down (see ``crew``): runs a surplus node until it has handed its data over to the remaining ones."""

import asyncio
import gc
import logging
from dataclasses import replace

from gossamer.mesh.base.errors import NotConfirmed, WritesUndone
from gossamer.mesh.base.escaping import escape
from gossamer.mesh.base.waits import wait_until
from gossamer.mesh.cli.output.printer import EventLines
from gossamer.mesh.cli.process.stopping import handle_signals
from gossamer.mesh.cli.process.up import start_node, stop_node, surface
from gossamer.mesh.cli.process.up_options import UpOptions
from gossamer.mesh.control.errors import ControlError
from gossamer.mesh.core.extension import Context
from gossamer.mesh.extensions.agents.cli.crew_data import HANDED_OVER
from gossamer.mesh.extensions.agents.cli.crew_joining import addresses_of
from gossamer.mesh.extensions.agents.cli.crew_settings import NodeSettings
from gossamer.mesh.extensions.records.extension import RecordsExtension
from gossamer.mesh.node import Node

CREW_S = 600.0  # timeout for the crew's first node, whose program may load a large model
MEMBERS_S = 60.0  # timeout for each further stage
POLL_S = 0.05  # the conditions have no event: other processes and several parts of the node change them
_REMEDY = "this node's data is unchanged; the hand-over is retried when the crew starts again"


async def run(crew: NodeSettings, options: UpOptions, lines: EventLines) -> None:
    """Join the crew without agents, and leave it gracefully. Raises ``ControlError`` if something stays behind."""
    asyncio.get_running_loop().set_exception_handler(surface)
    logging.getLogger("gossamer.facts").setLevel(logging.CRITICAL)
    if not await wait_until(lambda: addresses_of(crew), POLL_S, CREW_S):
        raise ControlError("no running node of the crew can take over this node's data", _REMEDY)
    over = asyncio.Event()
    handle_signals(over.set)
    node, data = await start_node(replace(options, join=(*options.join, *addresses_of(crew))))
    gc.enable()
    extension = RecordsExtension.of(node)
    records = extension.records
    context = extension.context
    staying = [_member_name(context, crew, name) for name in crew.staying]
    leaving = [_member_name(context, crew, name) for name in crew.leaving]
    try:
        lines.say("this node is no longer part of the crew, and hands over its tasks, blobs and state")
        # A task moves only with a majority of its keepers, which may all be leaving.
        await wait_until(lambda: over.is_set() or _met(node) >= {*staying, *leaving}, POLL_S, MEMBERS_S)
        await records.keeper.loaded.wait()
        await wait_until(
            lambda: over.is_set() or not (records.keeper.unverified or records.keeper.maybe_obsolete), POLL_S, MEMBERS_S
        )
        is_whole = not over.is_set() and await _is_state_copied(node, staying)
    finally:
        await stop_node(node, options, lines)
    kept = [row for row in records.keeper.store.open.values() if records.members.me in row.header.config.members]
    if not is_whole or kept or context.left_behind or over.is_set():
        raise ControlError(f"some data in {data} was not handed over", _REMEDY)
    (data / HANDED_OVER).touch()
    lines.say(f"handed over; private records and unsent messages stay in {escape(str(data))}")


def _member_name(context: Context, crew: NodeSettings, name: str) -> str:
    """Return how the mesh lists a node of this crew."""
    trust = context.rights.trust
    if trust is None:
        return crew.full_name(name)
    if trust.invitees[context.id].is_replica:
        return trust.invitation_of(context.id).node_name(crew.full_name(name))
    return name  # the name in its own invitation


def _met(node: Node) -> set[str]:
    return {each.name for each in node.members() if each.state in ("alive", "left")}


async def _is_state_copied(node: Node, staying: list[str]) -> bool:
    """Wait until a node that stays has this node's writes on disk."""
    for space in node.spaces():
        for _ in range(round(MEMBERS_S)):
            try:
                await node.space(space).confirm("all", timeout=1.0)
                break
            except WritesUndone:
                continue  # the remaining writes still have to be copied
            except NotConfirmed as some:
                if {each.id for each in node.members() if each.name in staying}.intersection(some.having):
                    break
        else:
            return False
    return any(each.state == "alive" and each.name in staying for each in node.members())
