"""``node.voters``: bootstraps, lists and changes the Raft group. Any member may call it, and repeat any call."""

import asyncio
import builtins
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from datetime import timedelta
from typing import Literal, Protocol

from gossamer.mesh.base.dangers import Danger
from gossamer.mesh.base.durations import to_seconds
from gossamer.mesh.base.errors import AmbiguousName, UnknownMember
from gossamer.mesh.core.extension import Context
from gossamer.mesh.extensions.consensus.base.errors import ConsensusRefused, NoQuorum, no_quorum
from gossamer.mesh.extensions.consensus.base.rights import VOTE
from gossamer.mesh.extensions.consensus.group import dangers, wire
from gossamer.mesh.extensions.consensus.group.directory import Directory
from gossamer.mesh.extensions.consensus.group.disk import DISK_FAILS, REJOINS
from gossamer.mesh.extensions.consensus.group.status import Voter, VoterGroup
from gossamer.mesh.extensions.consensus.group.wire import Report, Roster, node_of
from gossamer.transport.identity import NodeId

VOTERS_MAX = 9  # each further voter makes every write more expensive
CHANGE_S = 30.0
ASK_S = 1.0  # for the answer of one member
AGAIN_S = 0.05


class Ask(Protocol):
    """Sends a request to a member. None: it did not answer."""

    async def __call__[T](self, node: NodeId, request: wire.Request, kind: type[T], timeout: float) -> T | None: ...


class Survey:
    """What the members of a group have answered. ``roster`` is the leader's if there is one, else the last known."""

    def __init__(self, directory: Directory, group: str, roster: Roster, reports: dict[NodeId, Report]) -> None:
        self._directory = directory
        self.group = group
        self.reports = reports
        self.leader = max((each for each in reports.values() if each.is_leader), key=lambda r: r.term, default=None)
        self.roster = (self.leader.roster if self.leader else None) or roster

    def problem(self, voter: bytes) -> str:
        return self._directory.problem(voter, self.reports.get(node_of(voter)))

    def has_majority(self, voters: tuple[bytes, ...]) -> bool:
        return 2 * sum(not self.problem(each) for each in voters) > len(voters)

    @property
    def is_lost(self) -> bool:
        """Whether no majority is left. A voter with a full disk still has its log."""
        voters = self.roster.voters
        return 2 * sum(self.problem(each) in ("", DISK_FAILS) for each in voters) <= len(voters)


@dataclass(slots=True)
class Recovery:
    """An unfinished recovery. ``first`` continues ``group`` as ``successor``. The nodes ``left`` do not vote yet."""

    group: str
    successor: str
    first: NodeId
    left: list[NodeId]


class Voters:
    """The few members that decide on locks, leaders and linearizable keys.

    Members are given by name or id. A change raises ``ConsensusRefused`` if it is not possible, and ``NoQuorum`` if it
    has not finished after ``timeout`` seconds; repeat the call to finish it.
    """

    def __init__(
        self,
        context: Context,
        directory: Directory,
        ask: Ask,
        on_written: Callable[[], None],
        before_bootstrap: Callable[[float], Awaitable[None]],
    ) -> None:
        self._context = context
        self._directory = directory
        self._ask = ask
        self._on_written = on_written
        self._before_bootstrap = before_bootstrap  # gets a timeout, and may refuse
        self._recovery: Recovery | None = None

    async def found(self, *names: str | NodeId, force: bool = False, timeout: float | timedelta = CHANGE_S) -> None:
        """Make these members the voters, and wait for their first leader. All need a disk.

        It waits for members that are not online yet, and raises ``UnknownMember`` for one that it has never met.
        Nothing happens if they are the voters already. ``force`` replaces voters that are all lost, without their data.
        """
        until = self._deadline(timeout)
        directory = self._directory
        if not 1 <= len(names) <= VOTERS_MAX:
            raise ValueError(f"name 1 to {VOTERS_MAX} members as voters, usually 3 or 5; got {len(names)}")
        await self._context.wait_for("first member")
        await self._before_bootstrap(until - self._context.clock())
        if force and directory.groups:
            self._check_is_lost(await self._survey(self._group()))
        if force or not directory.groups:
            await self._found(names, force, until)
        voters = directory.roster(self._group()).voters
        if len(voters) != len(names) or not all(
            any(_means(name, node_of(each), directory.name(each)) for name in names) for each in voters
        ):
            raise ConsensusRefused(
                f"this mesh has voters already: {directory.names(voters)}. "
                "Change them with `gossamer voters add`, `remove` or `replace`"
            )
        await self._change("founding", until)

    async def _found(self, names: tuple[str | NodeId, ...], force: bool, until: float) -> None:
        directory = self._directory
        await self._context.progress.wait_until(
            lambda: all(map(self._is_present, names)) or (directory.groups and not force), until - self._context.clock()
        )
        if directory.groups and not force:
            return
        nodes = sorted([await self._candidate(each) for each in names])
        if len(set(nodes)) < len(nodes):
            raise ValueError("a member is named twice: name each voter once")
        while force or not directory.groups:
            request = wire.Enlist("", force)
            ids = await asyncio.gather(*(self._ask(each, request, bytes, ASK_S) for each in nodes))
            if (
                (founders := tuple(filter(None, ids)))
                and len(founders) == len(nodes)
                and (force or not directory.groups)
            ):
                # This one write bootstraps the group. Until then, the members have only offered their ids.
                roster = Roster(1, founders, (), {each: directory.name(each) for each in founders})
                self._context.dangers.begin(dangers.bootstrap(directory, names, force))
                await self._publish(directory.next_charter(founders=founders), roster)
                break
            if self._context.clock() >= until:
                silent = ", ".join(self._name(node) for node, id in zip(nodes, ids, strict=True) if id is None)
                raise ConsensusRefused(
                    f"the Raft group was not bootstrapped: {silent} did not agree in time. Check their connections "
                    "and disks, and that they do not use etcd"
                )
            await asyncio.sleep(AGAIN_S)

    async def add(self, name: str | NodeId, *, timeout: float | timedelta = CHANGE_S) -> None:
        """Make a member a voter. It first copies the log as a learner, and counts only when it has caught up."""
        until = self._deadline(timeout)
        node = await self._candidate(name)
        await self._change("adding a voter", until, new=node, danger=dangers.addition(name))

    async def remove(self, name: str | NodeId, *, timeout: float | timedelta = CHANGE_S) -> None:
        """Remove a voter or learner. It need not be online."""
        until = self._deadline(timeout)
        node = await self._named(name)
        await self._change("removing a voter", until, old=node, danger=dangers.removal(self._directory, name))

    async def replace(self, old: str | NodeId, new: str | NodeId, *, timeout: float | timedelta = CHANGE_S) -> None:
        """Add ``new``, then remove ``old``. The same name twice gives a voter a new copy of the log, also if it has not
        noticed that it has lost data."""
        until = self._deadline(timeout)
        node = await self._candidate(new)
        leaving = await self._named(old, beside=node)
        discard = await self._log_to_discard(node, until) if leaving == node else None
        self._context.dangers.begin(dangers.replacement(old, new))
        await self._change("replacing a voter", until, new=node, old=leaving, discard=discard)

    async def choose(self, group: str, *, timeout: float | timedelta = CHANGE_S) -> None:
        """Of groups that were bootstrapped separately, keep the one with this id, or with a voter of this name. The
        keys and locks of the others are discarded. Later versions and tokens are greater than those of all groups."""
        until = self._deadline(timeout)
        directory = self._directory
        chosen = directory.group_named(group)
        if not directory.group:
            self._context.dangers.begin(dangers.choice(directory, chosen))
            await self._publish(directory.next_charter(chosen), directory.roster(chosen))
        await self._change("choosing a group", until)

    async def recover(self, *, force: bool = False, timeout: float | timedelta = CHANGE_S) -> None:
        """Continue with the voters that are left, after a majority is lost for good. The last writes may be lost.
        Later versions and tokens are greater than all earlier ones. Make sure first that the lost voters do not run.

        ``force``: also if a majority answers. That is needed if it has a voter from a backup, which has forgotten
        versions and tokens.

        For up to half of ``timeout``, it waits for voters that neither answer nor count as down.

        If this member has missed earlier recoveries or choices, tokens grow only if the members that ran them had
        correct clocks, and 5 minutes have passed for each.
        """
        until = self._deadline(timeout)
        survey = await self._survey_survivors(to_seconds(timeout) / 2)
        recovery = self._recovery
        if recovery is None or recovery.successor != survey.group or force or survey.is_lost:
            if not force:
                self._check_is_lost(survey)
            recovery = await self._take_over(survey, force, until)
        for node in [*recovery.left]:
            try:
                await self._change("the recovery", until, new=node)
            except NoQuorum as error:
                why = (
                    f"{self._name(recovery.first)} has taken over, but {self._name(node)} does not vote yet. "
                    "It may be down, or unable to write"
                )
                raise self._interrupted(recovery, why) from error
            recovery.left = [each for each in recovery.left if each != node]
        self._recovery = None

    async def list(self, *, timeout: float | timedelta = ASK_S) -> builtins.list[Voter]:
        """The voters and learners by name. It needs no majority. Raises ``NoQuorum`` unless there is one group."""
        return [*self._describe(await self._survey(self._group(), to_seconds(timeout))).voters]

    async def status(self, *, timeout: float | timedelta = ASK_S) -> builtins.list[VoterGroup]:
        """All groups of voters: none before the bootstrap, and several if they were bootstrapped separately."""
        surveys = await asyncio.gather(*(self._survey(each, to_seconds(timeout)) for each in self._directory.groups))
        return [*map(self._describe, surveys)]

    # -- looking

    def _deadline(self, timeout: float | timedelta) -> float:
        """Check the right to change the voters, and return the deadline of the change. Raises ``AccessDenied``."""
        self._context.rights.require(VOTE)
        return self._context.clock() + to_seconds(timeout)

    def _group(self) -> str:
        if not self._directory.group:
            why, remedy = self._directory.obstacle()
            raise no_quorum("this", why=why, remedy=remedy)
        return self._directory.group

    def _name(self, node: NodeId) -> str:
        return self._directory.name(node)

    async def _survey(self, group: str, timeout: float = ASK_S, also: NodeId | None = None) -> Survey:
        roster = self._directory.roster(group)
        nodes = [*dict.fromkeys([*map(node_of, roster.names), *([also] if also else [])])]
        reports = await asyncio.gather(*(self._ask(each, wire.Inspect(group), Report, timeout) for each in nodes))
        answers = {node: each for node, each in zip(nodes, reports, strict=True) if each is not None}
        return Survey(self._directory, group, roster, answers)

    def _describe(self, survey: Survey) -> VoterGroup:
        roster = survey.roster
        reports = survey.reports
        leader = survey.leader
        commit = max((each.commit for each in reports.values()), default=0)
        voters = []
        for voter in roster.voters + roster.learners:
            report = reports.get(node_of(voter))
            term = None
            lag = None
            if report and report.voter == voter:
                term = report.term
                lag = commit - report.commit
            leads = leader is not None and leader.voter == voter
            role: Literal["leader", "follower", "learner"] = "follower" if voter in roster.voters else "learner"
            name = self._directory.name(voter)
            problem = survey.problem(voter)
            voters.append(Voter(name, node_of(voter), leads, "leader" if leads else role, term, lag, problem))
        return VoterGroup(
            id=survey.group,
            leader=next((each.name for each in voters if each.leader), None),
            term=max((each.term for each in reports.values()), default=0),
            commit=commit,
            has_quorum=leader is not None and survey.has_majority(roster.voters),
            voters=tuple(sorted(voters, key=lambda each: (each.name, each.id))),
        )

    def _is_present(self, name: str | NodeId) -> bool:
        return any(each.is_present and _means(name, each.id, each.name) for each in self._context.peers.values())

    async def _candidate(self, name: str | NodeId) -> NodeId:
        """The member that ``name`` means, if it can vote."""
        known = [each for each in self._context.peers.values() if _means(name, each.id, each.name)]
        present = [each for each in known if each.is_present]
        if not known:
            raise UnknownMember(str(name))
        if len(present) > 1:  # a member with a new disk has a new id, and its former one may not be down yet
            reports = await asyncio.gather(*(self._ask(each.id, wire.Inspect(""), Report, ASK_S) for each in present))
            present = [each for each, report in zip(present, reports, strict=True) if report is not None] or present
        if len(present) > 1:
            raise AmbiguousName(str(name), [each.id for each in present])
        peer = (present or known)[0]
        for is_unfit, why in (
            (self._context.rights.is_revoked(peer.id), "it was revoked. Invite it again, with a new data directory"),
            (not peer.is_present, "it is not online. Start it first"),
            (not self._context.rights.allows(peer.id, VOTE), "it is a reader. Invite it as a writer"),
            (not peer.has_disk, "it has no disk. Start it with a data directory"),
        ):
            if is_unfit:
                raise ConsensusRefused(f"{peer.name!r} cannot be a voter: {why}")
        return peer.id

    async def _named(self, name: str | NodeId, beside: NodeId | None = None) -> NodeId:
        """The voter or learner that ``name`` means; ``beside`` only if there is no other."""
        roster = (await self._survey(self._group())).roster
        name_of = self._directory.name
        found = sorted({node_of(each) for each in roster.names if _means(name, node_of(each), name_of(each))})
        found = [each for each in found if each != beside] or found
        if len(found) > 1:
            raise AmbiguousName(str(name), found)
        if not found:
            raise ConsensusRefused(
                f"{str(name)!r} is not a voter. The voters are {self._directory.names(roster.voters)}"
            )
        return found[0]

    async def _log_to_discard(self, node: NodeId, until: float) -> bytes | None:
        """The id with which ``node`` votes, once the others are a majority without it. None if it has two ids, since a
        replacement is then under way."""
        while True:
            survey = await self._survey(self._group())
            voters = survey.roster.voters
            ids = [each for each in survey.roster.names if node_of(each) == node]
            if len(ids) != 1 or ids[0] not in voters:
                return None
            if 2 * sum(each != ids[0] and not survey.problem(each) for each in voters) > len(voters):
                return ids[0]
            if len(voters) < 3 and not survey.problem(ids[0]):
                raise ConsensusRefused(
                    f"{self._name(node)!r} must keep its log: there is no majority without it. Add voters first"
                )
            if self._context.clock() + AGAIN_S >= until:
                raise self._unfinished("replacing a voter", survey, None, has_begun=False)
            await asyncio.sleep(AGAIN_S)

    def _check_is_lost(self, survey: Survey) -> None:
        if survey.is_lost:
            return
        remedy = (
            "Use `gossamer voters add` or `replace`; "
            "or `gossamer voters recover --force` if it is a majority only with voters from a backup"
        )
        if not survey.has_majority(voters := survey.roster.voters):
            full = ", ".join(
                f"{self._directory.name(it)} {DISK_FAILS}" for it in voters if survey.problem(it) == DISK_FAILS
            )
            remedy = f"But {full}. Free space there; or stop a voter whose disk is broken for good, and repeat this"
        raise ConsensusRefused(f"a majority of the voters answers, so nothing needs a recovery. {remedy}")

    # -- recovering

    async def _survey_survivors(self, timeout: float) -> Survey:
        """Ask until each voter has answered or is down. One that is only reconnecting may have the newest log."""
        until = self._context.clock() + timeout
        while True:
            survey = await self._survey(self._group())
            silent = {*map(node_of, survey.roster.voters)} - survey.reports.keys()
            if not any(map(self._is_present, silent)) or self._context.clock() >= until:
                return survey
            await asyncio.sleep(AGAIN_S)

    def _newest(self, survey: Survey, force: bool) -> NodeId:
        """The voter that continues: one that has begun to, else the one with the newest log."""
        left = {node: each for node, each in survey.reports.items() if each.successor or each.last > (0, 0)}
        earlier = self._recovery
        if earlier and earlier.group == survey.group and earlier.first not in survey.reports and not force:
            raise ConsensusRefused(
                f"{self._name(earlier.first)} may have taken over already, and does not answer. "
                "Start it, and repeat this; add `--force` if it is lost for good"
            )
        if not left:
            raise ConsensusRefused(
                "no voter with a log answers. Start one, also from a backup; or begin again without the keys, "
                "with `gossamer voters found --force NAME NAME NAME`"
            )
        return max(left, key=lambda node: (left[node].successor, left[node].last, left[node].problem != DISK_FAILS))

    async def _take_over(self, survey: Survey, force: bool, until: float) -> Recovery:
        """Have one voter continue alone, and wait until this member knows the new group."""
        first = self._newest(survey, force)
        directory = self._directory
        is_restore = any(report.problem == REJOINS for report in survey.reports.values())
        charter = directory.next_charter(self._context.rng("voters").randbytes(4).hex(), is_restore=is_restore)
        successor = survey.reports[first].successor or charter.group
        others = sorted(survey.reports.keys() - {first}, key=lambda it: (survey.reports[it].problem == DISK_FAILS, it))
        self._context.dangers.begin(dangers.recovery(force))
        recovery = self._recovery = Recovery(survey.group, successor, first, [first, *others])
        while directory.group == survey.group:
            report = await self._ask(first, wire.TakeOver(survey.group, charter), Report, ASK_S)
            is_full = report is not None and report.problem == DISK_FAILS
            if report is not None and report.successor:
                recovery.successor = report.successor
            elif is_full:
                self._recovery = None
                raise ConsensusRefused(
                    f"{self._name(first)} {DISK_FAILS}, and has the newest log. Free space there, and repeat this"
                )
            if self._context.clock() >= until and directory.group == survey.group:
                why = f"{DISK_FAILS}, and takes over when it can" if is_full else "has not taken over"
                raise self._interrupted(recovery, f"{self._name(first)} {why}")
            await asyncio.sleep(AGAIN_S)
        return recovery

    def _interrupted(self, recovery: Recovery, why: str) -> NoQuorum:
        remedy = "Repeat it on this member, without `--force`"
        if adds := [f"`gossamer voters add {self._name(each)}`" for each in recovery.left if each != recovery.first]:
            remedy += f". After the takeover, {' and '.join(adds)} also finishes it"
        return no_quorum("the recovery", why=why, remedy=remedy, may_take_effect=True)

    # -- changing

    async def _publish(self, charter: wire.Charter, roster: Roster) -> None:
        self._directory.publish(charter, roster)
        self._on_written()
        await self._directory.space.flush()

    async def _change(
        self,
        what: str,
        until: float,
        new: NodeId | None = None,
        old: NodeId | None = None,
        discard: bytes | None = None,
        danger: Danger | None = None,
    ) -> None:
        """Have the leader make one step after another, until ``new`` votes and ``old`` does not."""
        has_begun = new is None and old is None
        while True:
            group = self._group()
            limit = min(ASK_S, max(AGAIN_S, (until - self._context.clock()) / 2))
            survey = await self._survey(group, limit, new)
            leader = survey.leader
            roster = survey.roster
            wanted = None if new is None else await self._ask(new, wire.Enlist(group, discard=discard), bytes, limit)
            if leader and leader.voter and leader.is_settled and (wanted or new is None):
                if (step := self._next_step(survey, wanted, old)) is not None:
                    if danger is not None and not has_begun:
                        self._context.dangers.begin(danger)
                    has_begun = True
                    await self._ask(node_of(leader.voter), wire.Change(group, roster.index, *step), bool, limit)
                elif self._directory.roster(group).names.keys() == roster.names.keys() and (
                    self._directory.roster(group).voters == roster.voters
                ):
                    return
            if self._context.clock() + AGAIN_S >= until:
                raise self._unfinished(what, survey, new, has_begun)
            await asyncio.sleep(AGAIN_S)

    def _next_step(
        self, survey: Survey, wanted: bytes | None, old: NodeId | None
    ) -> tuple[Literal["learn", "promote", "remove"], bytes] | None:
        roster = survey.roster
        nodes = {old, node_of(wanted) if wanted else None}
        surplus = [each for each in roster.learners + roster.voters if node_of(each) in nodes and each != wanted]
        if wanted is not None and wanted not in roster.voters:
            if len(roster.voters) - sum(each in roster.voters for each in surplus) >= VOTERS_MAX:
                raise ConsensusRefused(f"there may be at most {VOTERS_MAX} voters. Remove or replace one")
            return "promote" if wanted in roster.learners else "learn", wanted
        if not surplus:
            return None
        rest = tuple(each for each in roster.voters if each != surplus[0])
        if not survey.has_majority(rest):
            why = "no majority of the others answers. Remove or replace those first" if rest else "it is the last voter"
            raise ConsensusRefused(f"{self._directory.name(surplus[0])!r} must stay a voter: {why}")
        return "remove", surplus[0]

    def _unfinished(self, what: str, survey: Survey, new: NodeId | None, has_begun: bool) -> NoQuorum:
        missing = [each for each in survey.roster.voters if survey.problem(each)]
        name = self._directory.name
        why = ", ".join(f"{name(each)} {survey.problem(each)}" for each in missing)
        if new is not None and survey.leader and survey.has_majority(survey.roster.voters):
            why = f"they answer, but {self._name(new)} has not copied the log yet. It may be down, or unable to write"
        remedy = "Repeat it to finish; `gossamer voters list` shows the state"
        return no_quorum(
            what, map(name, missing), nodes=map(node_of, missing), why=why, remedy=remedy, may_take_effect=has_begun
        )


def _means(given: str | NodeId, node: NodeId, name: str) -> bool:
    return given == node if isinstance(given, NodeId) else given in (name, node.short, str(node))
