"""Decodes a task's arguments and records their defaults, so that a replay gets the same values after a deploy."""

from contextlib import suppress
from typing import Any, NamedTuple

import msgspec

from gossamer.crdt.typed.defaults import Keys, Made, made_parts, with_parts
from gossamer.crdt.typed.fields import cached, factories_of, keys_of
from gossamer.mesh.extensions.agents.digests import digest
from gossamer.mesh.extensions.agents.parameters import ArgumentsRefused, Parameters
from gossamer.mesh.extensions.agents.task_function import TaskFunction
from gossamer.mesh.extensions.tasks.journal import values
from gossamer.mesh.extensions.tasks.journal.call_records import CallRecords
from gossamer.mesh.extensions.tasks.journal.entries import NOTHING, encode

EMPTY_DICT = b"\x80"  # in MessagePack


class Arguments(NamedTuple):
    """The arguments for a run, and what the journal lacks of them."""

    encoded: bytes
    is_filled: bool  # a default factory has added to them; see ``Filled``
    defaults: bytes | None  # the value for a new ``Defaulted``


class _Default(msgspec.Struct, frozen=True, array_like=True):
    """The default of a parameter, or of a field below one, as the code with the fingerprint ``code`` had it."""

    keys: Keys
    stored: bytes
    digest: bytes
    code: bytes


def read_arguments(
    function: TaskFunction, given: bytes, stored_defaults: bytes | None, calls: CallRecords
) -> Arguments:
    """Return the arguments for ``function``. Raises ``ArgumentsRefused`` and ``ValueUnfit``."""
    parameters = function.parameters
    if not (parameters.defaults or parameters.has_structures or stored_defaults):
        # There is nothing to record, so the arguments are only checked.
        parameters.read(values.decode(given), None)
        return Arguments(given, is_filled=False, defaults=None)
    recorded = msgspec.msgpack.decode(stored_defaults, type=list[_Default]) if stored_defaults else []
    if recorded:
        given = _with_former_defaults(function, given, recorded, calls)
    if parameters.has_structures:
        if given == bytes(NOTHING):
            given = EMPTY_DICT
        filled = values.with_defaults(given, lambda raw: parameters.build(values.decode(raw)))
    else:
        filled = given

    known = {default.keys for default in recorded}
    new = []
    for keys, value in _defaults_in(parameters, filled).items():
        # A default that is not data, such as a connection, belongs to the code.
        with suppress(values.ValueUnfit):
            if keys not in known and all(isinstance(key, str | int) for key in keys):
                new.append(_Default(keys, values.encode(value), digest(value), function.code.text))
    return Arguments(filled, filled is not given, encode(recorded + new) if new else None)


def _defaults_in(parameters: Parameters, given: bytes) -> dict[Keys, Any]:
    """Return the constant defaults that the function gets for what ``given`` leaves out."""
    arguments = values.decode(given)
    built = parameters.read(arguments, None)
    named = parameters.by_name(arguments)
    defaults: dict[Keys, Any] = {
        (name,): built.get(name, default) for name, default in parameters.defaults.items() if name not in named
    }
    if parameters.has_structures:
        for name, value in named.items():
            for keys, part in made_parts(value, built.get(name), (name,), _constant_fields):
                _, field_name = part.field
                if field_name:
                    defaults[keys] = part.value
    return defaults


@cached
def _constant_fields(cls: type) -> dict[str, Any]:
    """Return the fields without a factory function. If the factory is a class, return it to look up its own fields."""
    factories = factories_of(cls)
    fields = {name: factories.get(name) for name in keys_of(cls).values() if name is not None}
    return {name: factory for name, factory in fields.items() if factory is None or isinstance(factory, type)}


def _with_former_defaults(function: TaskFunction, given: bytes, recorded: list[_Default], calls: CallRecords) -> bytes:
    """Add the recorded defaults that have changed. The others stay unset, as ``exclude_unset`` needs."""
    parameters = function.parameters
    try:
        current = _defaults_in(parameters, given)
    except ArgumentsRefused:
        # What had a default may be required now.
        changed = [default for default in recorded if default.keys[0] in parameters.names]
    else:
        # Unless the code has changed, another default of a parameter is a setting of this machine, or an object that
        # the program changes as it runs, such as a cache. A copy must replace neither.
        code = calls.identify(*function.code)
        may_change = (default for default in recorded if len(default.keys) > 1 or calls.identify(default.code) != code)
        changed = [default for default in may_change if _has_changed(default, current)]
    named = parameters.by_name(values.decode(given))
    if not changed or not named.keys() <= set(parameters.names):
        return given
    parts = {default.keys: Made((object, ""), values.decode(default.stored)) for default in changed}
    try:
        return values.encode(parameters.from_names(with_parts(named, parts)))
    except LookupError, TypeError:
        # The parameters have another shape now. Reading the arguments reports that.
        return given


def _has_changed(default: _Default, current: dict[Keys, Any]) -> bool:
    return default.keys in current and digest(current[default.keys]) != default.digest
