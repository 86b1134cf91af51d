"""Gives each operation the name by which a replay finds its outcome, also if the function has given it none."""

import dis
from bisect import bisect_left
from collections import defaultdict, deque
from collections.abc import Iterable
from functools import lru_cache
from hashlib import blake2b
from types import CodeType, FrameType
from typing import Any, NamedTuple

from gossamer.mesh.base.own_code import is_own_code
from gossamer.mesh.extensions.tasks.execution.replay import Operation, with_callers
from gossamer.mesh.extensions.tasks.journal.entries import Sampled, TimerStarted
from gossamer.mesh.extensions.tasks.journal.errors import NameInUse
from gossamer.mesh.extensions.tasks.journal.operation_names import NAMED, SIGNAL, TIMER
from gossamer.mesh.extensions.tasks.journal.status import Status

NAME_BYTES_MAX = 32 << 10  # a question is its own name
JITTER_MAX = 3.0  # durations that differ by less than this factor are similar
DIGEST_BYTES = 8
FRAMES_MAX = 16
CALLS = ("CALL", "CALL_KW", "CALL_FUNCTION_EX")
NUMBER_LOADS = ("LOAD_CONST", "LOAD_SMALL_INT")
ENGINE_PACKAGES = ("asyncio", "concurrent", "threading")
JOIN = f"{TIMER}child/"  # the prefix of a wait for a child
SAMPLE = f"{TIMER}sample/"  # the prefix of a time or an id that the next checkpoint ends
LASTING_SAMPLE = f"{TIMER}{NAMED}{SAMPLE}"  # of one that outlasts checkpoints


class SleepSite(NamedTuple):
    """Where a sleep without a name is called. A replay finds the sleep by this if its duration varies.

    This distinguishes two sleeps of a function even if a replay skips one, as with a wait for a time that has passed.
    """

    line: str = ""  # "FUNCTION:LINE"
    call: bytes = b""  # see ``_call_digests``
    calls: frozenset[bytes] = frozenset()  # all that its function has

    @classmethod
    def of(cls, caller: FrameType) -> SleepSite:
        code = caller.f_code
        by_offset, calls = _call_digests(code)
        # The line counts from the start of the function, so that an edit above the function does not change it.
        line = f"{code.co_name}:{caller.f_lineno - code.co_firstlineno}"
        return cls(line, by_offset.get(caller.f_lasti, b""), calls)

    def has_begun(self, timer: TimerStarted) -> bool:
        """Return whether ``timer`` is from this call. Its line counts only if the function no longer has its call."""
        return timer.call == self.call if timer.call in self.calls else timer.place == self.line


@lru_cache(256)
def _call_digests(function: CodeType) -> tuple[dict[int, bytes], frozenset[bytes]]:
    """Return a digest for each call in ``function``, by the offsets of its instructions, and the set of those.

    It covers the names and constants in the call, and its rank among equal calls, so it survives a move.
    """
    # Each instruction has two bytes, and the first and last position of its expression.
    spans = [((line or 0, column or 0), (last or 0, end or 0)) for line, last, column, end in function.co_positions()]
    instructions = list(dis.get_instructions(function))
    words = sorted(
        (spans[instruction.offset // 2], ascii(word))
        for instruction in instructions
        for word in _words_of(instruction, with_numbers=True)
    )
    equal_calls = defaultdict(list)
    for first, last in sorted({spans[call.offset // 2] for call in instructions if call.opname in CALLS}):
        inside = words[bisect_left(words, ((first,),)) : bisect_left(words, ((last,),))]
        equal_calls[tuple(sorted({word for _, word in inside}))].append((first, last))
    digests = {
        span: blake2b(ascii((function.co_name, text, rank, len(equal))).encode(), digest_size=DIGEST_BYTES).digest()
        for text, equal in equal_calls.items()
        for rank, span in enumerate(equal)
    }
    return {2 * at: digests[span] for at, span in enumerate(spans) if span in digests}, frozenset(digests.values())


def _words_of(instruction: dis.Instruction, *, with_numbers: bool = False) -> tuple[Any, ...]:
    """Return the names and constants that ``instruction`` has from the source."""
    value = instruction.argval
    is_number = instruction.opname in NUMBER_LOADS and isinstance(value, int | float)
    if isinstance(value, str) or (with_numbers and is_number):
        return (value,)
    # One instruction can name two variables.
    return value if instruction.opcode in dis.haslocal else ()


def _is_similar(recorded_ms: int, duration_ms: int) -> bool:
    return recorded_ms / JITTER_MAX <= duration_ms <= recorded_ms * JITTER_MAX


class RecordedSleeps:
    """The sleeps without a name that have begun in earlier runs."""

    def __init__(self, status: Status) -> None:
        self._by_step: dict[str, list[TimerStarted]] = defaultdict(list)
        self._by_site: dict[tuple[str, SleepSite], deque[TimerStarted]] = {}
        for timer in status.timers.sleeps.values():
            step = timer.name.rsplit("/", 2)[0]  # without the duration and the count
            self._by_step[step].append(timer)

    def candidates(self, step: str, site: SleepSite) -> deque[TimerStarted]:
        """Return those of ``step`` that have begun at ``site``, in order. The caller removes the used ones."""
        if (step, site) not in self._by_site:
            self._by_site[step, site] = deque(filter(site.has_begun, self._by_step[step]))
        return self._by_site[step, site]


class OperationNames:
    """The names that one attempt has used. Operations are found by name, so each is used once.

    A wait is a sleep without a name, or a wait for a child. It is named by a prefix and a count.
    """

    def __init__(self) -> None:
        self._used: set[str] = set()
        self._failed: set[str] = set()  # used names that may be called again, as a new operation
        self._open_waits: set[str] = set()
        self.signals = SignalNames()

        # Since the last checkpoint.
        self.slept = 0  # the number of waits
        self.repeated: set[str] = set()  # sleeps of a failed try, which the next try sleeps again
        self._used_waits: set[str] = set()
        self._wait_counts: dict[str, int] = {}  # by prefix
        self._recorded_samples: dict[str, RecordedSamples] = {}  # by prefix; read anew when its count begins
        self._recorded_sleeps: RecordedSleeps | None = None  # built when it is first needed
        self._finished_sleeps: list[tuple[int, str]] | None = None  # the same; with the positions of their outcomes

    def use(self, name: str, parent: Operation | None, *, is_timer: bool = False) -> str:
        """Return the name under which a call of ``name`` is recorded.

        Raises ``TypeError`` or ``ValueError`` for an invalid name, and ``NameInUse`` for a second use.
        """
        if not isinstance(name, str):
            raise TypeError(f"the name of a step must be a str, got {name!r:.80}")
        raw = name.encode(errors="replace")
        is_valid_text = raw.decode() == name
        if name.startswith(TIMER) or len(raw) > NAME_BYTES_MAX or not is_valid_text:
            raise ValueError(
                f"the name of a step, or a question without `name=`, must be valid text of at most {NAME_BYTES_MAX} "
                f"bytes, got {name!r:.80}; pass long text as data"
            )
        first = TIMER + NAMED + name if is_timer else name
        operation = first
        number = 1
        # Under the old name, a function that retries a call itself would only get the recorded failure again.
        while operation in self._failed:
            number += 1
            operation = f"{first} ({number})"
        if operation in self._used:
            raise NameInUse(
                f"the step {name!r} was used already in this run: give each its own name, as in f'{name}-{{i}}'; "
                "a question and a child take `name=`"
            )
        self._take(operation, parent)
        return operation

    def _take(self, operation: str, parent: Operation | None) -> None:
        self._used.add(operation)
        for caller in with_callers(parent):
            caller.names.append(operation)

    def replayed(self, step: Operation, inner: Iterable[str], status: Status) -> None:
        """Use the names ``inner``, which ``step`` called when it ran.

        A replay skips the step's function, but later calls have to be named or refused as in the first run.
        """
        for operation in inner:
            self._take(operation, step)
            # A ``once`` that failed may have had its effect, so it cannot be called again.
            if status.has_failed(operation) and operation not in status.onces.begun:
                self._failed.add(operation)

    def fail(self, operation: str) -> None:
        """Note that ``operation`` has ended without a value. The next call with its name becomes "NAME (2)"."""
        if operation in self._used:
            self._failed.add(operation)

    def release(self, step: Operation) -> None:
        """Free the names that ``step`` has used, since its next try repeats those calls."""
        self._used.difference_update(step.names)
        self._failed.difference_update(step.names)
        self.signals.repeat(step.names)
        counted = [name for name in step.names if name.startswith((JOIN, SAMPLE, LASTING_SAMPLE))]
        # The waits of the next try need the same names, to find their recorded cancels and order.
        for wait in (*step.sleeps, *counted):
            self._used_waits.discard(wait)
            prefix = wait.rpartition("/")[0] + "/"
            self._wait_counts.pop(prefix, None)
        if step.sleeps:
            self.repeated |= step.sleeps
            self._recorded_sleeps = None
        step.names.clear()
        step.sleeps.clear()

    def sleep(self, duration_ms: int, parent: Operation | None, site: SleepSite, status: Status, seen: int = 0) -> str:
        """Return a name for a sleep that has none, and is called at ``site``.

        It consists of the enclosing step, the duration, and the count among equal sleeps since the last checkpoint.
        ``seen`` is the position of the outcome that the function has seen last.
        """
        self.slept += 1
        # A journal that was imported from format 2 knows a sleep only by its number.
        numbered = TIMER + str(self.slept)
        if numbered in status.timers.sleeps or numbered in status.outcomes:
            return numbered
        step = f"in/{parent.name if parent else ''}"
        operation = self._next_wait(f"{TIMER}{step}/{duration_ms}/")
        if operation not in status.timers.sleeps and operation not in status.outcomes:
            # A duration with jitter differs in each run, and the sleep would begin anew in each replay.
            similar = self._similar_sleep(step, site, duration_ms, status)
            if similar is None and (finished := self._finished_sleep(step, site, duration_ms, seen, status)):
                # It is not used up, since this sleep may have been added before it.
                return finished
            operation = similar or operation
        self._open_waits.add(operation)
        self._used_waits.add(operation)
        for caller in with_callers(parent):
            caller.sleeps.add(operation)
        return operation

    def join(self, child: str, parent: Operation | None) -> str:
        """Return a name for a wait for ``child``. It is counted like a sleep, since a child may be awaited again."""
        self.slept += 1
        operation = self._next_wait(f"{JOIN}{parent.name if parent else ''}/{child}/")
        self._open_waits.add(operation)
        self._used_waits.add(operation)
        self._take(operation, parent)
        return operation

    def sample(self, kind: str, parent: Operation | None, site: SampleSite, status: Status, *, is_lasting: bool) -> str:
        """Return a name for a time or an id. Unless it ``is_lasting``, it is counted from the last checkpoint."""
        prefix = LASTING_SAMPLE if is_lasting else SAMPLE
        prefix += f"{kind}/{parent.name if parent else ''}/"
        if prefix not in self._wait_counts:
            self._read_samples(prefix, status)
        number = self._recorded_samples[prefix].take(site)
        operation = self._next_wait(prefix) if number is None else f"{prefix}{number}"
        if not is_lasting:
            self.slept += 1
        self._open_waits.add(operation)
        if parent is not None:
            self._take(operation, parent)
        return operation

    def _read_samples(self, prefix: str, status: Status) -> None:
        """Collect the recorded times or ids with ``prefix``, and count new ones from behind them."""
        recorded = RecordedSamples()
        count = 0
        while (outcome := status.outcomes.get(f"{prefix}{count + 1}")) and isinstance(outcome.entry, Sampled):
            count += 1
            if not self._is_taken(outcome.entry.operation):
                recorded.add(outcome.entry.site, count)
        self._recorded_samples[prefix] = recorded
        self._wait_counts[prefix] = count

    def signal(self, name: str, parent: Operation | None, child: str = "") -> str:
        """Return a name for a call that receives the signal ``name``, or sends it to ``child``."""
        operation = self.signals.begin(parent.name if parent else "", child, name)
        self._take(operation, parent)
        return operation

    def _is_taken(self, wait: str) -> bool:
        # A wait in another branch can stay open across a checkpoint, and keeps its name.
        return wait in self._used_waits or wait in self._open_waits

    def _next_wait(self, prefix: str) -> str:
        while True:
            count = self._wait_counts.get(prefix, 0) + 1
            self._wait_counts[prefix] = count
            wait = f"{prefix}{count}"
            if not self._is_taken(wait):
                return wait

    def _similar_sleep(self, step: str, site: SleepSite, duration_ms: int, status: Status) -> str | None:
        """Return the next recorded sleep of ``site`` that this run has not used, if its duration is similar."""
        if self._recorded_sleeps is None:
            self._recorded_sleeps = RecordedSleeps(status)
        timers = self._recorded_sleeps.candidates(step, site)
        while timers and self._is_taken(TIMER + timers[0].name):
            timers.popleft()
        if timers and _is_similar(timers[0].duration_ms, duration_ms):
            return TIMER + timers[0].name
        return None

    def _finished_sleep(self, step: str, site: SleepSite, duration_ms: int, seen: int, status: Status) -> str | None:
        """Return the next finished sleep that ran alone, if this one may be it with another duration."""
        if self._finished_sleeps is None:
            sleeps = (
                name for name in status.operations.unnamed if name.startswith(f"{TIMER}in/") and name in status.outcomes
            )
            self._finished_sleeps = sorted((status.outcomes[name].position, name) for name in sleeps)
        overlapping = status.operations.calls.get(step.removeprefix("in/"), {})
        for _, name in self._finished_sleeps[bisect_left(self._finished_sleeps, (seen + 1, "")) :]:
            recorded_step, recorded_ms, _ = name.rsplit("/", 2)
            is_in_step = recorded_step == TIMER + step
            timer = status.timers.sleeps.get(name)
            # A short sleep records no site.
            is_at_place = _is_similar(int(recorded_ms), duration_ms) if timer is None else site.has_begun(timer)
            is_free = name not in overlapping and name not in self.repeated and not self._is_taken(name)
            if is_in_step and is_free and (is_at_place or status.call_records.has_deploy):
                return name
        return None

    def wake(self, operation: str) -> None:
        """Note that a wait is over."""
        self._open_waits.discard(operation)
        self.signals.end(operation)

    def checkpoint(self) -> None:
        """Count waits from the beginning, as a run will that is restored from this checkpoint."""
        self.slept = 0
        self.repeated.clear()
        self._used_waits.clear()
        counts = self._wait_counts.items()
        self._wait_counts = {prefix: count for prefix, count in counts if prefix.startswith(LASTING_SAMPLE)}
        self._recorded_sleeps = None
        self._finished_sleeps = None


class SignalNames:
    """Numbers the calls that receive or send signals, by the prefix that equal calls share.

    A checkpoint records the counts, and a function continues with those once it has read ``ctx.restored``. So the calls
    before a loop are replayed, and the loop gets new signals.
    """

    def __init__(self) -> None:
        self._counts: dict[str, int] = {}
        self._open: set[str] = set()

    def restore(self, saved: dict[str, int]) -> None:
        """Skip the calls that came before the checkpoint with these counts."""
        for prefix, count in saved.items():
            self._counts[prefix] = max(count, self._counts.get(prefix, 0))

    def begin(self, *call: str) -> str:
        """Return the operation for the next call that these texts describe."""
        prefix = SIGNAL + "\0".join(call)
        number = self._counts.get(prefix, 0) + 1
        self._counts[prefix] = number
        operation = f"{prefix}/{number}"
        self._open.add(operation)
        return operation

    def end(self, operation: str) -> None:
        self._open.discard(operation)

    def repeat(self, operations: list[str]) -> None:
        """Count these calls again, since the next try of their step repeats them."""
        for operation in operations:
            if operation.startswith(SIGNAL):
                _rewind(self._counts, operation)

    def changes_from(self, saved: dict[str, int]) -> dict[str, int]:
        """Return the counts that a checkpoint has to record now, if the earlier ones have recorded ``saved``."""
        counts = dict.fromkeys(saved, 0) | self._counts
        # The value of the checkpoint cannot include a signal for which another branch still waits.
        for operation in self._open:
            _rewind(counts, operation)
        return {prefix: count for prefix, count in counts.items() if count != saved.get(prefix, 0)}


def _rewind(counts: dict[str, int], operation: str) -> None:
    prefix, _, number = operation.rpartition("/")
    counts[prefix] = min(counts.get(prefix, 0), int(number) - 1)


class SampleSite(NamedTuple):
    """Identifies a ``ctx.now()`` or ``ctx.uuid()`` without a name, also after a deploy has added another.

    ``lines`` are digests of the names and texts on the lines that lead to the call, the outermost first. They are read
    from the compiled ``functions``, since a deploy replaces the source file while the old code still runs.
    """

    lines: tuple[bytes, ...]
    functions: tuple[CodeType, ...]

    def may_replace(self, recorded: tuple[bytes, ...]) -> bool:
        """Return whether this may be the ``recorded`` site after an edit, since the code no longer has that."""
        for line, old_line, function in zip(self.lines, recorded, self.functions, strict=False):
            if line != old_line:
                return old_line not in _line_digests(function).values()
        return True


def site_of(frame: FrameType | None) -> SampleSite:
    """Return the site of the call that ``frame`` is making."""
    frames: list[FrameType] = []
    while frame is not None and len(frames) < FRAMES_MAX:
        package, _, _ = frame.f_globals.get("__name__", "").partition(".")
        if is_own_code(frame) or package in ENGINE_PACKAGES:
            break
        frames.insert(0, frame)
        frame = frame.f_back
    lines = tuple(_line_digests(caller.f_code).get(caller.f_lineno, b"") for caller in frames)
    return SampleSite(lines, tuple(caller.f_code for caller in frames))


@lru_cache(256)
def _line_digests(function: CodeType) -> dict[int | None, bytes]:
    words: dict[int | None, set[Any]] = defaultdict(set)
    for instruction in dis.get_instructions(function):
        line = instruction.positions.lineno if instruction.positions else None
        for word in _words_of(instruction):
            words[line].add(word)
    encoded = {line: ascii(sorted(found)).encode() for line, found in words.items()}
    return {line: blake2b(text, digest_size=DIGEST_BYTES).digest() for line, text in encoded.items()}


class RecordedSamples:
    """The numbers of the recorded times or ids of one function that a replay has not used yet."""

    def __init__(self) -> None:
        self._by_site: dict[tuple[bytes, ...], deque[int]] = defaultdict(deque)

    def add(self, lines: tuple[bytes, ...], number: int) -> None:
        self._by_site[lines].append(number)

    def take(self, site: SampleSite) -> int | None:
        """Return the number of the value for a call at ``site``, or None if it needs a new one."""
        numbers = self._by_site.get(site.lines)
        if not numbers:
            edited = (unused for lines, unused in self._by_site.items() if unused and site.may_replace(lines))
            numbers = min(edited, default=None)
        return numbers.popleft() if numbers else None
