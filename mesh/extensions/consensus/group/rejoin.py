"""Makes a node that was restored from a backup a Raft voter again.

Its log never votes, since it has forgotten votes and entries. While the others have a leader, the node joins them with
a new log. Otherwise it waits until all voters answer. The newest log then continues in a new generation, so that tokens
and versions are above those that the backups lack.
"""

import asyncio
from contextlib import suppress
from typing import Literal

from gossamer.mesh.base.errors import MeshError
from gossamer.mesh.core.extension import Context
from gossamer.mesh.extensions.consensus.group.directory import Directory
from gossamer.mesh.extensions.consensus.group.disk import REJOINS
from gossamer.mesh.extensions.consensus.group.voters import Survey, Voters
from gossamer.mesh.extensions.consensus.group.wire import node_of
from gossamer.transport.identity import NodeId
from gossamer.transport.upkeep import Upkeep

AGAIN_S = 1.0  # at least a second, so that two restores of one backup get different generations from the clock
CHANGE_S = 10.0

Step = Literal["wait", "join", "recover", "done"]


def next_step(survey: Survey, me: NodeId, *, was_voter: bool) -> Step:
    """Decide what a restored node does next. ``was_voter``: it voted in a group that this one has replaced."""
    # A leader may not have noticed yet that it has lost its majority. Joining it would discard this log in vain.
    if survey.leader is not None and not survey.is_lost:
        is_listed = me in map(node_of, survey.roster.names)
        return "join" if is_listed or was_voter else "done"
    restored = []
    for node in map(node_of, survey.roster.voters):
        report = survey.reports.get(node)
        # A silent voter may have the newest log, or be part of a majority elsewhere.
        if report is None or report.successor:
            return "wait"
        if report.problem == REJOINS:
            restored.append(node)
        elif report.voter not in survey.roster.names:
            return "wait"  # this roster may be outdated
    # Two recoveries would make two groups.
    return "recover" if survey.is_lost and me == min(restored, default=None) else "wait"


async def rejoin(context: Context, directory: Directory, voters: Voters, former_group: str) -> None:
    """Return when this node votes, or is not a voter. ``former_group`` is that of its log, if it has one."""
    await context.catch_up()
    last_step: Step = "wait"
    while True:
        step: Step = "wait"
        if context.joining.state in ("joined", "alone"):
            if not directory.groups:
                return
            with suppress(MeshError):
                survey = await voters._survey(voters._group())
                step = next_step(survey, context.id, was_voter=former_group not in ("", survey.group))
                if step == "join":
                    await voters.add(context.id, timeout=CHANGE_S)
                if step in ("join", "done"):
                    return
                # In between, a newer roster has had time to arrive.
                if step == last_step == "recover":
                    await voters.recover(timeout=CHANGE_S)
        last_step = step
        with Upkeep():
            await asyncio.sleep(AGAIN_S)
