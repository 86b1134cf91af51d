"""Task functions as plain data. A program is a tuple of operations; its ``repr`` can be pasted into a test.

Names are unique in a program. A program must take the same path whenever its operations have the same outcomes, so:
``Within`` holds only steps, questions and sleeps; a ``Try`` around ``Parallel`` catches ``Exception``, because either
branch may fail first; and a loop with checkpoints is at the top level.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, fields
from typing import Any, Literal, TypeAlias

data = dataclass(frozen=True, repr=False)


class Data:
    """A dataclass whose ``repr`` omits the fields that have their default."""

    def __repr__(self) -> str:
        given = [each.name for each in fields(self) if getattr(self, each.name) != each.default]
        return f"{type(self).__name__}({', '.join(f'{name}={getattr(self, name)!r}' for name in given)})"


@data
class Options(Data):
    """``ctx.options``. ``fatal``: ``Declined`` is final."""

    retries: int | None = None
    timeout: float | None = None
    backoff: float = 1.0
    fatal: bool = False


@data
class Step(Data):
    """``ctx.step``. Its function works for ``seconds``, runs ``body``, and returns a value of the kind ``value``.

    The first ``fails`` executions raise ``error``, counted over all nodes: with 3, the step fails for good, and would
    succeed if it ran again. ``plain``: the function is a plain ``def``. ``options``: those of ``ctx.options``.
    """

    name: str
    seconds: float = 0.0
    value: str = "small"
    fails: int = 0
    error: Literal["Declined", "Fatal"] = "Declined"
    plain: bool = False
    body: Program = ()
    options: Options | None = None


@data
class Once(Step):
    """``ctx.once``."""


@data
class Child(Data):
    """``ctx.submit``, then ``meanwhile``, then a wait for the child if it is ``awaited``. The child starts after
    ``delay``, sleeps for ``seconds``, and runs a ``once``. Then it ``fails``, or returns its id."""

    name: str
    seconds: float = 0.0
    fails: bool = False
    delay: float | None = None
    detached: bool = False
    awaited: bool = True
    meanwhile: Program = ()


@data
class Answer(Data):
    """A person answers ``after`` seconds after the question, on the node ``via`` (0 is the owner of the task)."""

    after: float = 1.0
    via: int = 0
    fits: bool = True


@data
class Ask(Data):
    """``ctx.ask``. ``returns`` is a key of ``values.ANSWERS``. A question without a time limit is answered in the end,
    also if all of ``answers`` were refused."""

    name: str
    returns: str = "any"
    timeout: float | None = None
    answers: tuple[Answer, ...] = ()


@data
class Sleep(Data):
    """``ctx.sleep``. The engine gets the name only in a parallel branch, where the order of sleeps can vary."""

    name: str
    seconds: float = 2.0


@data
class Emit(Data):
    """``count`` calls of ``ctx.emit`` without a pause, with lines of text or with dicts."""

    name: str
    count: int = 1
    text: bool = False


@data
class Progress(Data):
    """``ctx.progress``, with a text of this length."""

    chars: int = 10


@data
class Glitch(Data):
    """An error outside steps, in the first attempt only. No ``Try`` catches it."""


@data
class Try(Data):
    """``try: body``, ``except catch: handler``, ``else: otherwise``, ``finally: cleanup``."""

    body: Program
    catch: Literal["Exception", "Declined", "Fatal", "TimeoutError"] = "Exception"
    handler: Program = ()
    otherwise: Program = ()
    cleanup: Program = ()


@data
class Loop(Data):
    """With ``checkpoint``, a kind of value, each round ends with ``ctx.checkpoint`` and a replay resumes there."""

    name: str
    body: Program
    rounds: int = 2
    checkpoint: str | None = None


@data
class Parallel(Data):
    """If a branch fails, ``TaskGroup`` cancels the others, and ``gather`` leaves them running."""

    name: str
    branches: tuple[Program, ...]
    how: Literal["gather", "TaskGroup"] = "gather"


@data
class Within(Data):
    """``body`` under a time limit of asyncio, then ``handler`` after a ``TimeoutError``, else ``otherwise``."""

    name: str
    seconds: float
    body: Program
    handler: Program = ()
    otherwise: Program = ()
    how: Literal["wait_for", "timeout"] = "wait_for"


Operation: TypeAlias = Step | Child | Ask | Sleep | Emit | Progress | Glitch | Try | Loop | Parallel | Within
Program: TypeAlias = tuple[Operation, ...]


def walk(value: Any) -> Iterator[Data]:
    """All ``Data`` in a value, at any depth."""
    if isinstance(value, Data):
        yield value
        value = tuple(vars(value).values())
    if isinstance(value, tuple):
        for each in value:
            yield from walk(each)
