"""The commands that steer a task: pause, resume, cancel, retry, resolve, answer and signal.

A command is an entry of the task's journal. This module checks the caller's arguments, compares them with the status of
the task, and builds that entry. It keeps no state, and reads and writes the journal only through a handle. The methods
of ``TaskHandle`` document each command, and ``journal/refusals.py`` decides whether a journal accepts one.
"""

import shlex
from collections.abc import Awaitable, Callable
from typing import Any, Literal, Protocol

from msgspec import Raw, structs

from gossamer.mesh.extensions.tasks.journal import values
from gossamer.mesh.extensions.tasks.journal.entries import Accepted, Answered, Command, Requested, Resolved, Signaled
from gossamer.mesh.extensions.tasks.journal.errors import NotAsked, UnfitValue
from gossamer.mesh.extensions.tasks.journal.inbox import QUEUED_BYTES_MAX
from gossamer.mesh.extensions.tasks.journal.refusals import refusal_of
from gossamer.mesh.extensions.tasks.journal.status import Status
from gossamer.mesh.extensions.tasks.journal.submission import check_faithful, check_signal_name, encoded
from gossamer.mesh.extensions.tasks.journal.wire import id_of

BY_CHARS_MAX = 200


class Sender(Protocol):
    """The node or client that gives a command."""

    name: str

    @property
    def now_ms(self) -> Callable[[int], Awaitable[int]]: ...
    def new_id(self) -> str: ...


class Commands:
    """Gives commands to one task.

    ``refresh`` fetches its current status. ``write`` appends a command to its journal, and takes a description of it
    for the texts of errors.
    """

    def __init__(
        self, sender: Sender, refresh: Callable[[], Awaitable[Status]], write: Callable[[Command, str], Awaitable[None]]
    ) -> None:
        self._sender = sender
        self._refresh = refresh
        self._write = write

    async def request(self, do: Literal["pause", "resume", "cancel"], by: str, *, is_forced: bool) -> None:
        """Pause, resume or cancel the task."""
        await self._refresh()
        command = Requested(do, self._by(by), self._sender.new_id(), is_forced=is_forced)
        await self._write(command, f"to {do} a task")

    async def retry(self, by: str, from_step: str | None) -> None:
        """Run the failed task again."""
        if not isinstance(from_step, str | None):
            raise TypeError(f"`from_step` must be the name of a step, got {from_step!r:.80}")
        status = await self._refresh()
        # After ``resolve``, which has restarted the task already, this command would be refused.
        if from_step is not None or not status.retry.was_resolved:
            command = Requested("retry", self._by(by), self._sender.new_id(), from_step=from_step)
            await self._write(command, "to retry a task")

    async def resolve(self, step: str | None, result: Any, *, run_again: bool, by: str, accept: bool) -> None:
        """Decide the outcome of a ``once`` step, or with ``accept`` continue the held task."""
        if accept:
            if run_again or result is not None:
                raise ValueError("accept=True continues a held task, and takes neither a result nor run_again=True")
            await self._refresh()
            await self._write(Accepted(self._by(by), self._sender.new_id()), "to continue a held task")
            return
        if step is None:
            raise TypeError("give the name of the `once` step to resolve, or accept=True for a held task")
        if run_again and result is not None:
            raise ValueError("give the step's result, or run_again=True, not both")
        what = f"the result of the step {step!r}"
        stored = Raw(encoded(result, what))
        check_faithful(result, what)
        await self._refresh()
        command = Resolved(step, stored, run_again, self._by(by), self._sender.new_id())
        await self._write(command, "to resolve a step")

    def answer_entry(
        self, status: Status, raw: bytes, by: str, *, question: str | None, read: str | None, is_parts: bool
    ) -> Answered:
        """Return the entry that answers ``question``, or else ``read``, which the caller has seen last.

        Raises ``NotAsked`` if both are None, and the answer may be meant for another question.
        """
        question = (read or _default_question(status)) if question is None else _question_name(status, question)
        return Answered(question, Raw(raw), self._by(by), self._sender.new_id(), is_parts)

    async def check_answer(self, status: Status, answer: Answered, *, strict: bool) -> None:
        """Raise ``NotAsked`` or ``AlreadyAnswered`` if ``answer`` must not be written."""
        question = answer.name
        asked = status.find_question(question)
        if asked is None:
            raise NotAsked(status.id, f"it has not asked {question!r:.200}")
        # The type is checked before the answer is written, because the first answer counts.
        try:
            given = values.decode(bytes(answer.stored))
            # Programs rely on a plain list or dict with any items, so checking them has to be asked for.
            if strict or not values.is_loose_answer(asked.returns, given):
                values.check_answer(asked.returns, given)
        except values.ValueUnfit as wrong:
            unfit = NotAsked(status.id, f"{question!r:.200} expects another type: {wrong}")
            # If the question is closed, another type would not help.
            raise refusal_of(status, answer) or unfit from None
        if refusal_of(status, answer) is None and asked.until_ms is not None:
            # The journal shows a timeout only once a node has recorded it, which may be long after the deadline.
            asked_ms = asked.until_ms - asked.timeout_ms
            now_ms = await self._sender.now_ms(asked_ms)
            if now_ms >= asked.until_ms:
                raise NotAsked(status.id, f"{question!r:.200} has timed out")
        copy = status.question_records.of_children.open.get(question)
        if copy is None and status.origin_of(question) and (refusal := refusal_of(status, answer)):
            # The child may have been removed since, and could not refuse it.
            raise refusal

    def signal_entry(self, name: str, raw: bytes, by: str, key: str | None, readings: tuple[bytes, ...]) -> Signaled:
        """Return the entry of a signal. A ``key`` determines its id, so the journal ignores a repeat."""
        id = self._sender.new_id() if key is None else id_of("signal", name, key)
        return Signaled(name, Raw(raw), self._by(by), id, readings)

    async def signal(self, signal: Signaled, status: Status) -> None:
        """Write ``signal``. It gets the current time if the task waits for it with a timeout."""
        # The journal shows a timeout only once a node has recorded it, which may be long after the deadline.
        for wait in status.inbox.waits.values():
            if wait.name == signal.name and wait.until_ms is not None:
                at_ms = await self._sender.now_ms(wait.until_ms - wait.timeout_ms)
                signal = structs.replace(signal, at_ms=at_ms)
                break
        await self._write(signal, "a signal")

    def _by(self, by: str) -> str:
        """Return who gives a command, as a text that can be stored: short, and without lone surrogates."""
        name = str(by or self._sender.name)
        return name.encode(errors="replace").decode()[:BY_CHARS_MAX]


def encoded_answer(value: Any) -> bytes:
    """Return ``value`` as the journal stores it. Raises an error if it would not be read back unchanged."""
    check_faithful(value, "the answer")
    return encoded(value, "the answer")


def encoded_signal(
    name: str, value: Any, key: str | None, readings: tuple[Any, ...]
) -> tuple[bytes, tuple[bytes, ...]]:
    """Check the arguments of a signal, and return ``value`` and its other ``readings`` as the journal stores them."""
    check_signal_name(name)
    if key is not None and not (isinstance(key, str) and key):
        raise ValueError(f"the key of a signal must be a non-empty string or None, got {key!r:.80}")
    what = f"the signal {name!r}"
    check_faithful(value, what)
    raw = encoded(value, what)
    if len(raw) > QUEUED_BYTES_MAX:
        raise UnfitValue(what, f"it has more than {QUEUED_BYTES_MAX} bytes; put it into node.blobs")
    return raw, tuple(encoded(reading, what) for reading in readings)


def check_signal_type(status: Status, signal: Signaled) -> None:
    """Raise ``UnfitValue`` if the task waits for this signal, and expects another type."""
    name = signal.name
    wait = next((wait for wait in status.awaited_signals if wait.name == name), None)
    # Behind a queued signal it is meant for a later call, which may take another type.
    if (
        wait is not None
        and not signal.readings
        and not any(status.inbox.named(name))
        and signal.id not in status.commands.accepted
    ):
        try:
            values.check_answer(wait.returns, values.decode(bytes(signal.stored)))
        except values.ValueUnfit as wrong:
            raise UnfitValue(f"the signal {name!r}", f"the task expects another type: {wrong}") from None


def _question_name(status: Status, question: str) -> str:
    """Return the name of the question that has this name or text."""
    for asked in status.asking:
        # The late answer to a question of this task must not go to a child that asks the same.
        is_shadowed = question in status.question_records.own and status.origin_of(asked.name) is not None
        if asked.text == question and not is_shadowed:
            return asked.name
    return question


def implied_question(status: Status) -> str | None:
    """Return the only question that an answer fits if nothing shows which one its sender has seen: the task's first.

    After that one, the answer may be late or repeated. Returns None if the task and a child have both asked, since
    their order is not recorded.
    """
    records = status.question_records
    return None if records.own and records.of_children else next(iter(records.own or records.of_children), None)


def _default_question(status: Status) -> str:
    asked = status.next_question
    if asked is not None and asked.name != implied_question(status):
        raise NotAsked(
            status.id,
            f"it names no question, and may be meant for another one. To answer {asked.text or asked.name!r:.200}, "
            f"pass `question={asked.name!r}`, or in a shell `--question {shlex.quote(asked.name)}`",
        )
    # If all are closed, the refusal of the last one reports who has answered it, or that its time is over.
    names = [*(status.question_records.own or status.question_records.of_children)]
    if not names:
        raise NotAsked(status.id)
    return names[-1] if asked is None else asked.name
