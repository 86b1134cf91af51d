"""Batched repair: compares the replicas of many task records at once, and changes their keepers at once.

The steps are those of ``reconciler`` and ``writer``, for the usual case only: all copies have the same entries. A
record then costs one fingerprint in each round. Other records are returned to ``repair``, which takes them one by one.
"""

import asyncio
from collections.abc import Collection, Iterable, Sequence
from enum import Enum, auto

from msgspec.structs import replace

from gossamer.mesh.core.extension import Context
from gossamer.mesh.extensions.records.client import Client
from gossamer.mesh.extensions.records.fingerprints import pack
from gossamer.mesh.extensions.records.keeper import BULK_MIN, Keeper
from gossamer.mesh.extensions.records.log import NONCE_BITS, Answers, extended, is_majority, members_with, next_ballot
from gossamer.mesh.extensions.records.wire import (
    DIFFERENT,
    OUT_OF_STEP,
    Answer,
    Code,
    Config,
    Header,
    Many,
    Phase,
    Survey,
    Tail,
)

IN_STEP_S = (0.0, 0.05, 0.2, 0.5, 1.0)  # before each try, while a change of keepers is on its way to some copies
BUSY_S = (2.0, 4.0)  # further pauses if many are left, since treating them alone would slow a busy keeper even more


class Outcome(Enum):
    """What became of one record."""

    DONE = auto()
    LATER = auto()  # it needs another try
    ALONE = auto()  # the record has to be repaired individually


class Bulk:
    """Works on open records that have the same ``Config.members``. Methods raise ``StorageFault`` or ``Closed``."""

    def __init__(self, context: Context, client: Client, keeper: Keeper) -> None:
        self._context = context
        self._client = client
        self._keeper = keeper
        self._members = client.members
        self._store = keeper.store
        self._rng = context.rng("records")

    # -- comparing ---------------------------------------------------------------------------------------------------

    async def compare(self, keys: Sequence[str], keepers: Collection[bytes]) -> list[str]:
        """Bring these copies up to date, and verify them. Return the keys for which that has failed."""
        members = self._members
        await self._context.wait_for("first member")
        failed = []
        for pause in IN_STEP_S + BUSY_S:
            if not keys or (pause in BUSY_S and len(keys) < BULK_MIN):
                break
            await asyncio.sleep(pause)
            headers = [self._store.open[key].header for key in keys if key in self._store.open]
            others = [keeper for keeper in keepers if keeper != members.me and members.is_present(keeper)]
            if any(map(members.is_expected, keepers)):
                continue
            if not others:
                break
            answers = await self._client.poll(others, Survey(pack(headers)))
            if len(_complete(answers, len(headers))) < len(others):
                if len(keys) < BULK_MIN:
                    break
                continue
            async with self._keeper.changing():
                outcomes = {header.key: self._learn(header, index, answers) for index, header in enumerate(headers)}
            failed += [key for key, outcome in outcomes.items() if outcome is Outcome.ALONE]
            keys = [key for key, outcome in outcomes.items() if outcome is Outcome.LATER]
        return [*failed, *keys]

    def _learn(self, asked: Header, index: int, answers: Answers) -> Outcome:
        """Add the lines, promises and commits of the other copies to this one, if they all have the same log."""
        row = self._store.open.get(asked.key)
        if row is None:
            return Outcome.DONE
        if row.header.head != asked.head or any(answer.results[index] == DIFFERENT for answer in answers.values()):
            return Outcome.ALONE
        tails = [tail for answer in answers.values() if (tail := _tail_in(answer, index))]
        if row.header != asked or len(tails) < len(answers) or any(tail.lines != tails[0].lines for tail in tails):
            return Outcome.LATER
        lines = tails[0].lines
        header = extended(asked, lines, b"") if lines else asked
        outcome = self._judge(asked.config, header.config, answers)
        if outcome is not Outcome.DONE:
            return outcome
        committed = [header.seq - tail.uncommitted for tail in tails]
        # A keeper that has missed a commit has no reason of its own to compare its copy.
        if min(committed) < header.committed:
            return Outcome.LATER

        promised = max(header.promised, *(tail.promised for tail in tails))
        if lines or promised > header.promised:
            row = self._store.put(row, replace(header, promised=promised), lines)
        self._keeper.commit(row, max(committed))
        if asked.key in self._keeper.unverified:
            self._keeper.unverified.discard(asked.key)
            self._keeper.on_status(asked.key)
        return Outcome.DONE

    def _judge(self, asked: Config, config: Config, answers: Answers) -> Outcome:
        """Judge whether equal copies on the members that have answered verify one that then has ``config``."""
        members = self._members
        heard = (members.me, *answers)
        # A single keeper is its own majority, so only the other members could show that the record has moved.
        relevant: Iterable[bytes] = config.members if len(config.members) > 1 else members.usable
        unheard = [member for member in relevant if member not in heard]
        if any(members.is_expected(member) or members.is_present(member) for member in unheard):
            # Another try would ask only the same keepers.
            return Outcome.LATER if set(unheard).issubset(asked.members) else Outcome.ALONE
        is_wanted = members.me in config.members or members.should_keep_copy(config)
        return Outcome.DONE if is_wanted and is_majority(config, heard) else Outcome.ALONE

    # -- changing keepers --------------------------------------------------------------------------------------------

    async def change_keepers(self, headers: list[Header], target: tuple[bytes, ...]) -> dict[str, Outcome]:
        """Give these records the keepers ``target``. Their last change must be committed."""
        old = Config(headers[0].config.keepers)
        joint = Config(old.keepers, joining=target)
        final = Config(target)
        learners = [keeper for keeper in target if keeper not in old.keepers]
        outcomes = dict.fromkeys((header.key for header in headers), Outcome.ALONE)
        if learners:
            headers, lagging = await self._prepare(headers, learners, old)
            outcomes.update((header.key, Outcome.LATER) for header in lagging)

        # A keeper promises only if its log matches the fingerprint. So that log is the best of the majority.
        ballot = next_ballot(headers, self._rng.getrandbits(NONCE_BITS))
        headers, answers = await self._vote(headers, old.keepers, Many(Phase.CLAIM, old, ballot), joint, learners)
        abstaining = members_with(Code.REFUSED, answers)
        receivers = [member for member in joint.voters if member not in abstaining]
        for config in (joint, final):
            append = Many(Phase.APPEND, config, ballot)
            headers, _ = await self._vote(headers, receivers, append, config)
            lines = [append.line]
            headers = [extended(header, lines, b"") for header in headers]
        await self._vote(headers, receivers, Many(Phase.COMMIT, final), final)
        outcomes.update((header.key, Outcome.DONE) for header in headers)
        return outcomes

    async def _prepare(
        self, headers: list[Header], learners: list[bytes], config: Config
    ) -> tuple[list[Header], list[Header]]:
        """Return the records of which all ``learners`` have a verified copy, and those on which they catch up."""
        ready = []
        for pause in IN_STEP_S:
            if not headers:
                break
            await asyncio.sleep(pause)
            answers = await self._client.poll(learners, Many(Phase.PREPARE, config, marks=pack(headers)))
            if len(_complete(answers, len(headers))) < len(learners):
                break
            lagging = []
            for index, header in enumerate(headers):
                results = {answer.results[index] for answer in answers.values()}
                if results == {Code.DONE}:
                    ready.append(header)
                elif results <= {Code.DONE, Code.UNVERIFIED, OUT_OF_STEP}:
                    lagging.append(header)
            headers = lagging
        return ready, headers

    async def _vote(
        self, headers: list[Header], asked: Sequence[bytes], many: Many, config: Config, prepared: Sequence[bytes] = ()
    ) -> tuple[list[Header], Answers]:
        """Return the records for which a majority of ``config`` accepts ``many``, or is ``prepared``."""
        if not headers:
            return [], {}

        def accepted(answers: Answers) -> list[Header]:
            complete = _complete(answers, len(headers))
            won = []
            for index, header in enumerate(headers):
                votes = [member for member, answer in complete.items() if answer.results[index] == Code.DONE]
                if is_majority(config, [*votes, *prepared]):
                    won.append(header)
            return won

        request = replace(many, marks=pack(headers))
        answers = await self._client.poll(asked, request, lambda so_far: accepted(so_far) == headers, with_grace=True)
        return accepted(answers), answers


def _complete(answers: Answers, count: int) -> Answers:
    """Return the answers that have a result for each of ``count`` records."""
    return {member: answer for member, answer in answers.items() if len(answer.results) == count}


def _tail_in(answer: Answer, index: int) -> Tail | None:
    position = answer.results[index]
    return answer.tails[position] if 0 <= position < len(answer.tails) else None
