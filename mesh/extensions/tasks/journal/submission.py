"""Checks and encodes what ``submit`` was given. This needs no node, and does no I/O."""

from collections.abc import Callable
from datetime import datetime, timedelta
from typing import Any

import msgspec

from gossamer.crdt.core.dicts import DICTS
from gossamer.crdt.typed.fields import has_fields
from gossamer.crdt.typed.hints import is_unresolved
from gossamer.mesh.base.durations import positive_seconds, seconds
from gossamer.mesh.extensions.agents.parameters import ArgumentsRefused
from gossamer.mesh.extensions.agents.records import check_word
from gossamer.mesh.extensions.records.wire import Place
from gossamer.mesh.extensions.tasks.journal import values
from gossamer.mesh.extensions.tasks.journal.entries import NOTHING, PRIORITIES, Preference, Priority, Role
from gossamer.mesh.extensions.tasks.journal.errors import UnfitValue
from gossamer.mesh.messaging.content.spans import parent_text

VERSION_CHARS_MAX = 64
SIGNAL_CHARS_MAX = 200


class Plan(msgspec.Struct, frozen=True, array_like=True):
    """What a node decides about a new task. Given this, all nodes create the same record."""

    place: Place
    at_ms: int
    start_ms: int | None
    until_ms: int | None


class Submission(msgspec.Struct, frozen=True, omit_defaults=True, gc=False):
    """A task that is not stored yet. ``stored`` and ``stored_about`` are encoded values.

    Its id follows from ``key``, or else is ``id``, or else is new. It starts after ``delay_ms``, or at the wall-clock
    time ``start_ms``. ``parent`` is the id of a task.

    A schedule sets ``at_ms`` to the time of submission, and ``is_made_up`` if the run makes up for a time that this
    node has missed. ``is_exclusive`` is None unless the task has a key, and was given as a function.
    """

    name: str
    namespace: str = "default"
    stored: bytes = bytes(NOTHING)
    stored_about: bytes = bytes(NOTHING)
    key: str | None = None
    fingerprint: bytes = b""
    priority: int = 1
    version: str | None = None
    agent: str | None = None
    ttl_ms: int = 0
    delay_ms: int = 0
    start_ms: int | None = None
    at_ms: int | None = None
    by: str = ""
    id: str | None = None
    parent: str | None = None
    plan: Plan | None = None
    trace: str = ""
    is_exclusive: bool | None = None
    is_made_up: bool = False
    preference: Preference | None = None
    role: Role = ""
    queued_ms: int = 0  # see ``Submitted``


def prepare(
    task: str | Callable[..., Any],
    arguments: Any = None,
    *,
    key: str | None = None,
    namespace: str = "default",
    priority: Priority = "normal",
    ttl: float | timedelta | None = None,
    version: str | int | None = None,
    about: Any = None,
    delay: float | timedelta | None = None,
    at: datetime | None = None,
    agent: str | None = None,
    returns: Any = None,
    at_ms: int | None = None,
    is_made_up: bool = False,
    by: str = "",
    id: str | None = None,
    is_checked_later: bool = False,
) -> tuple[Submission, Any]:
    """Check and encode the arguments of ``submit``. Raises ``ValueError``, ``TypeError`` and ``UnfitValue``.

    Returns the submission and the type of its result, or None if that is not known.
    A function with ``@agent.task`` gives its name. Its namespace, version and return annotation are the defaults.
    With ``is_checked_later``, the caller uses ``check_arguments`` itself.
    """
    stored = encoded(arguments, "the arguments")
    if key == "":  # usually a missing value
        raise ValueError("the key is empty, so all such submissions would be one task: pass `key=None` for no key")
    if version is not None:
        version = str(version) or None
    is_exclusive = None
    preference = None
    if callable(task):
        owner, function = getattr(task, "task", (None, None))
        if owner is None or function is None:
            raise TypeError(f"{task!r:.200} is not a task: give a function decorated with @agent.task, or a name")
        name = function.name
        if agent is None:
            preference = Preference(owner.name, function.offer.function)
        if namespace == "default":
            namespace = owner.namespace
        version = version or function.version or ""
        if key is not None:
            is_exclusive = function.exclusive
        if returns is None:
            annotated = values.result_type(function.call)
            returns = None if is_unresolved(annotated) else annotated
    else:
        name = task
    name = check_word("task", name)
    check_word("namespace", namespace)
    if priority not in PRIORITIES:
        raise ValueError(f"priority must be one of {', '.join(PRIORITIES)}, got {priority!r}")
    if key is not None and not isinstance(key, str):
        raise TypeError(f"key must be a str, got {key!r:.80}")
    if version is not None and len(str(version)) > VERSION_CHARS_MAX:
        raise ValueError(f"version must be at most {VERSION_CHARS_MAX} characters, got {version!r:.80}")
    if delay is not None and at is not None:
        raise ValueError("give `delay` or `at`, not both")
    argument_values = arguments.values() if isinstance(arguments, DICTS) else (arguments,)
    for value in argument_values:
        check_faithful(value, "the arguments")
    submission = Submission(
        name=name,
        namespace=namespace,
        stored=stored,
        stored_about=encoded(about, "`about`"),
        key=key,
        fingerprint=b"" if key is None else values.fingerprint(arguments),
        priority=PRIORITIES[priority],
        version=version,
        agent=None if agent is None else check_word("agent", agent),
        ttl_ms=0 if ttl is None else _ttl_ms(ttl),
        delay_ms=0 if delay is None else round(seconds("a delay", delay) * 1000),
        start_ms=None if at is None else _wall_ms(at),
        at_ms=at_ms,
        is_made_up=is_made_up,
        by=by,
        id=id,
        trace=parent_text(),
        is_exclusive=is_exclusive,
        preference=preference,
    )
    if not is_checked_later:
        check_arguments(task, arguments, submission)
    return submission, returns


def check_arguments(task: str | Callable[..., Any], arguments: Any, submission: Submission) -> None:
    """Raise ``UnfitValue`` if ``task`` is the function that will run, and would not receive ``arguments``."""
    _, function = getattr(task, "task", (None, None))
    # Another version of the function may have other parameters.
    if function is not None and (function.version or "") == submission.version:
        try:
            values.check_arguments(arguments, submission.stored, function.parameters)
        except (ArgumentsRefused, values.ValueUnfit) as wrong:
            raise UnfitValue(f"the arguments of the task {submission.name!r}", str(wrong)) from None


def check_signal_name(name: str) -> None:
    """Raise ``ValueError`` unless a signal can have this name."""
    if not isinstance(name, str) or not 0 < len(name) <= SIGNAL_CHARS_MAX or not name.isprintable():
        raise ValueError(f"a signal name must have 1 to {SIGNAL_CHARS_MAX} printable characters, got {name!r:.80}")


def check_faithful(value: Any, what: str) -> None:
    """Raise ``UnfitValue`` for a model that leaves out a field, or changes it again when it is read."""
    if has_fields(type(value)):
        try:
            # Unlike ``encode``, this accepts a field that misses its annotation. That of the receiver decides.
            values.encode_result(value, type(value))
        except values.ValueUnfit as wrong:
            raise UnfitValue(what, str(wrong)) from None


def encoded(value: Any, what: str, wanted: Any = Any) -> bytes:
    """Return ``value`` as it is recorded. Raises ``UnfitValue``, which names it as ``what``."""
    try:
        return values.encode(value, wanted)
    except values.ValueUnfit as wrong:
        raise UnfitValue(what, str(wrong)) from None


def _ttl_ms(ttl: float | timedelta) -> int:
    ttl_s = positive_seconds("ttl", ttl)
    # A very short one must not be rounded to 0, which means that the task never expires.
    return max(1, round(ttl_s * 1000))


def _wall_ms(at: datetime) -> int:
    if not isinstance(at, datetime):
        raise TypeError(f"`at` must be a datetime with a time zone, got {at!r:.80}; for a duration use `delay`")
    if at.utcoffset() is None:
        raise ValueError(f"`at` needs a time zone, since nodes may be in different ones: {at!r} has no `tzinfo`")
    return round(at.timestamp() * 1000)
