"""Computes the digests by which a replay compares the arguments of a ``once``, a question or a child."""

from collections import deque
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any

from gossamer.crdt.typed.fields import fields_of
from gossamer.crdt.typed.hints import signature_of
from gossamer.crdt.typed.plain import SCALARS
from gossamer.mesh.extensions.agents.digests import OPAQUE, digest
from gossamer.mesh.extensions.tasks.execution.replay import STEP_CHARS_MAX
from gossamer.mesh.extensions.tasks.journal.call_records import Digests
from gossamer.mesh.extensions.tasks.journal.entries import CallDigested

# Digests are stored under their paths, so these limits and the form of a path must not change.
PARTS_MAX = 32  # per call; a value that would need more has one digest as a whole
KEY_CHARS_MAX = 40
ARGUMENT_LIST = "the list of arguments"


def once_call(function: Callable[..., Any], arguments: Sequence[Any], named: Mapping[str, Any]) -> CallDigested:
    """Describe a call of ``once``. Like the next two, it has no name until its operation begins."""
    while isinstance(function, partial):
        arguments = (*function.args, *arguments)
        named = {**function.keywords, **named}
        function = function.func
    positions = _positions_of(function) if named else {}
    labeled = {f"argument {position}": value for position, value in enumerate(arguments, 1)}
    labeled |= {f"argument {positions.get(name, name)}": value for name, value in named.items()}
    target = str(getattr(function, "__name__", ""))[:STEP_CHARS_MAX]
    return CallDigested("", "once", digests_of(labeled), target)


def _positions_of(function: Callable[..., Any]) -> dict[str, int]:
    """Return the position of each parameter that a call may pass either way."""
    try:
        parameters = signature_of(function).parameters.values()
    except TypeError, ValueError:
        return {}  # some built-in functions have no signature
    return {
        parameter.name: position
        for position, parameter in enumerate(parameters, 1)
        if parameter.kind is parameter.POSITIONAL_OR_KEYWORD
    }


def question_call(text: str, data: Any) -> CallDigested:
    return CallDigested("", "question", digests_of({"text": text, "data": data}))


def child_call(task: str, arguments: Any) -> CallDigested:
    labeled = {"task": task, "arguments": {} if arguments is None else arguments}
    return CallDigested("", "child", digests_of(labeled), task)


def digests_of(arguments: dict[str, Any]) -> Digests:
    """Return a digest for each part of ``arguments``, so that a time in one field hides no change of another."""
    if len(arguments) > PARTS_MAX:
        return {ARGUMENT_LIST: digest(arguments)}
    digests: Digests = {}
    pending = deque((name, arguments[name]) for name in sorted(arguments))
    while pending:
        path, value = pending.popleft()
        parts = _parts_of(value)
        if not parts or len(digests) + len(pending) + len(parts) > PARTS_MAX:
            digests[path] = digest(value)
            continue
        digests[path] = b""
        # A class may gain or lose a field in a deploy. The keys of a dict and the length of a list are data.
        if isinstance(value, dict | list | tuple):
            digests[f"the items of {path}"] = digest(sorted(parts))
        pending.extend((path + key, parts[key]) for key in sorted(parts))
    digests[ARGUMENT_LIST] = digest({name for name in arguments if digests[name] != OPAQUE})
    return digests


def _parts_of(value: Any) -> dict[str, Any]:
    """Return the parts of ``value`` by their step in a path, or none if it is compared as a whole."""
    if isinstance(value, list | tuple):
        if len(value) > PARTS_MAX or SCALARS.issuperset(map(type, value)):
            return {}
        return {f"[{index}]": item for index, item in enumerate(value)}
    try:
        fields = value if isinstance(value, dict) else fields_of(value)
    except Exception:  # noqa: BLE001 - reading a field may run code of the application
        return {}
    if not fields or len(fields) > PARTS_MAX or not all(map(_is_field_name, fields)):
        return {}
    return {f".{name}": item for name, item in fields.items()}


def _is_field_name(key: Any) -> bool:
    return type(key) is str and len(key) <= KEY_CHARS_MAX and key.isascii() and key.isidentifier()
