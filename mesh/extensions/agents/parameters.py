"""``Parameters``: checks the arguments of a call against the annotations of its function."""

import inspect
from collections import abc
from collections.abc import Callable, Iterator, Mapping
from functools import partial
from types import NoneType
from typing import Annotated, Any, get_args, get_origin, get_type_hints

import msgspec
from msgspec import UNSET

from gossamer.crdt.typed.argument_schema import completed
from gossamer.crdt.typed.constraints import is_pydantic_field
from gossamer.crdt.typed.conversion import Mismatch
from gossamer.crdt.typed.converter import Converter, converter_of
from gossamer.crdt.typed.differences import Difference, differences
from gossamer.crdt.typed.fields import fields_of, is_structure, keys_of
from gossamer.crdt.typed.hints import field_types, signature_of
from gossamer.crdt.typed.plain import SCALARS
from gossamer.crdt.typed.schema import default_keyword
from gossamer.crdt.typed.schema_reader import PARAMETERS
from gossamer.mesh.extensions.agents.call import Call

_STREAMS = (abc.AsyncIterator, abc.AsyncIterable, abc.AsyncGenerator)


class ArgumentsRefused(ValueError):
    """The arguments do not match the function's parameters. The message names the field."""


class Parameters:
    """The parameters and the result type of ``function``.

    A parameter annotated ``given`` (``Call``, or a task's context) is supplied by the node, not by the caller.

    A function whose only parameter is a structure (a dataclass, a msgspec or pydantic model, a ``TypedDict``) takes its
    fields directly, as in FastAPI, or the structure under the parameter's name. Raises ``TypeError`` for a function
    that cannot be called by name.
    """

    def __init__(self, function: Callable[..., Any], given: type = Call) -> None:
        declared, bound = _without_partial(function)
        hints = _hints(declared)
        self.description = inspect.getdoc(declared) or ""
        self._call: str | None = None
        self._defaults: dict[str, Any] = {}  # the results of `pydantic.Field()` that stand for a default
        fields: list[tuple[str, Any] | tuple[str, Any, Any]] = []
        parameters = {name: each for name, each in signature_of(function).parameters.items() if name not in bound}
        for name, each in parameters.items():
            if each.kind in (each.VAR_POSITIONAL, each.VAR_KEYWORD, each.POSITIONAL_ONLY):
                raise TypeError(f"{function!r} takes {each}: callers send arguments by name, so write each one out")
            wanted = hints.get(name, Any)
            is_required = each.default is each.empty
            if is_pydantic_field(each.default):
                wanted = Annotated[wanted, each.default]
                is_required = True
            field = _field_with_default(function, name, wanted)
            if is_required and field is not None:
                self._defaults[name] = _constant_default(function, name, field)
                is_required = False
            if isinstance(wanted, type) and issubclass(wanted, given):
                self._call = name
            elif is_required:
                fields.append((name, wanted))
            else:
                fields.append((name, wanted | msgspec.UnsetType if wanted is not Any else Any, UNSET))
        self.names = [name for name, *_ in fields]
        self.defaults = {name: parameters[name].default for name, _, *has_default in fields if has_default}
        self._types = {name: hints.get(name, Any) for name in self.names}
        self._single = len(fields) == 1 and is_structure(fields[0][1])
        self._fields = Converter(
            fields[0][1]
            if self._single
            else msgspec.defstruct(PARAMETERS, fields, kw_only=True, forbid_unknown_fields=True)
        )
        only = self._fields.root.parts[0] if len(fields) == 1 and not self._single else None
        options = [] if only is None else only.parts if only.kind == "union" else [only]
        self._is_custom = any(each.kind == "custom" for each in options)  # its plain form may be a dict
        returned = hints.get("return", Any)
        if get_origin(returned) in _STREAMS:
            returned = (*get_args(returned), Any)[0]
        try:
            self.schema = self._fields.schema()
            self.result = converter_of(returned).schema(for_results=True)
        except TypeError as wrong:
            text = str(wrong).split("\n")[0]
            raise TypeError(f"cannot validate arguments against the annotations of {function!r}: {text}") from None
        for name in [] if self._single else [each for each, _, *has_default in fields if has_default]:
            part = self.schema["properties"][name]
            default = self._defaults[name].default if name in self._defaults else parameters[name].default
            if isinstance(default, int | float) or "enum" in part:  # callers see the schema, and a text may be a secret
                self.schema["properties"][name] = part | default_keyword(default)
        own = {*field_types(fields[0][1]), *self.schema.get("properties", ())} if self._single else ()
        has_keys = bool(own or self._fields.root.extra)
        self._wrapper = self.names[0] if has_keys and self.names[0] not in own else None
        self.schema = completed(self.schema, self._fields.forms, self.description, self._wrapper)

    @property
    def takes_call(self) -> bool:
        """Whether the function has a parameter that the node supplies."""
        return self._call is not None

    @property
    def lacks_context(self) -> bool:
        """Whether it has a parameter ``ctx`` without an annotation."""
        return self._types.get("ctx") is Any

    @property
    def has_structures(self) -> bool:
        """Whether an argument may be a dataclass or a model, or contain one."""
        return self._single or self._fields.has_nested_structures

    def by_name(self, arguments: Any) -> dict[str, Any]:
        """Return plain ``arguments`` by the name of their parameter, in whichever form they were given."""
        shaped = self._shaped(arguments, arguments)
        if self._single:
            return {self.names[0]: shaped}
        return shaped if isinstance(shaped, dict) else {"": shaped}

    def from_names(self, named: dict[str, Any]) -> Any:
        """Return the result of ``by_name`` in a form that ``read`` takes."""
        return named[self.names[0]] if self._single else named

    def build(self, arguments: Any) -> Any:
        """``arguments`` with their types, in a form that ``read`` takes again. Raises ``ArgumentsRefused``."""
        given = self.read(arguments, None)
        given.pop(self._call or "", None)
        if not self._single and not isinstance(arguments, Mapping):
            return given[self.names[0]] if given else arguments
        is_wrapped = self._wrapper is not None and isinstance(arguments, Mapping) and {*arguments} == {self._wrapper}
        return given[self.names[0]] if self._single and not is_wrapped else given

    def read(self, arguments: Any, call: Any) -> dict[str, Any]:
        """Return the keyword arguments for the function. Raises ``ArgumentsRefused``.

        A value that is not a dict is passed to the function's only parameter.
        """
        arguments = {} if arguments is None else arguments
        shaped = self._shaped(arguments, arguments)
        if self._wrapper and isinstance(arguments, Mapping) and _is_beside_others(self._wrapper, arguments):
            unknown = next(each for each in arguments if each != self._wrapper)  # else all would be read as its fields
            raise ArgumentsRefused(f"Object contains unknown field `{unknown!s:.80}` beside `{self._wrapper}`")
        try:
            found = self._fields.convert(shaped)
            if self.has_structures:
                _refuse_subclasses(shaped, found)
        except (Mismatch, RecursionError) as wrong:
            lacks_context = "required field `ctx`" in str(wrong) and self.lacks_context
            hint = "; annotate it as `TaskContext` to get a task's context" if lacks_context else self._hint(arguments)
            raise ArgumentsRefused(f"{wrong}{hint}") from None
        if self._single:
            given = {self.names[0]: found}
        else:
            given = {name: value for name in self.names if (value := getattr(found, name)) is not UNSET}
        for name, field in self._defaults.items():
            if name not in given:
                given[name] = field.get_default(call_default_factory=True)
        if self._call is not None:
            given[self._call] = call
        return given

    def changes(self, original: Any, arguments: Any) -> Iterator[Difference]:
        """How the function's arguments differ from ``original``, whose plain form is ``arguments``. Raises
        ``ArgumentsRefused``."""
        found = self.read(arguments, None)
        sent = self._shaped(original, arguments)
        if self._single:
            sent = {self.names[0]: sent}
        elif not isinstance(sent, Mapping):
            sent = fields_of(sent) or {}
        for name, value in sent.items():
            if name in self._types and not (type(value) in SCALARS and type(value) is type(found.get(name))):
                converter, path = converter_of(self._types[name]), "" if self._single else f".{name}"
                yield from converter.changes(value, found.get(name, value), path, is_exact=True)

    def _shaped(self, value: Any, arguments: Any) -> Any:
        """``value`` as the fields of the only structure, or else by parameter name. ``arguments``: its plain form."""
        if arguments is None:
            return {}
        is_named = isinstance(arguments, Mapping) and not (self._is_custom and arguments.keys() - self.names)
        if not is_named and not self._single and len(self.names) == 1:
            return {self.names[0]: value}
        if self._wrapper is not None and isinstance(arguments, Mapping) and arguments.keys() == {self._wrapper}:
            return (value if isinstance(value, Mapping) else arguments)[self._wrapper]
        return value

    def _hint(self, arguments: Any) -> str:
        """Return a hint for a caller whose None or dict was meant for the only parameter, not as all arguments."""
        if self._single or len(self.names) != 1 or not isinstance(arguments, Mapping) or self.names[0] in arguments:
            return ""
        (name,) = self.names
        converter = converter_of(self._types[name])
        if not arguments:
            takes_none = any(each.cls is NoneType for each in converter.root.parts) and converter.root.kind == "union"
            return f"; None alone means no arguments: to pass it, write {{{name!r}: None}}" if takes_none else ""
        if self._is_custom:
            return ""
        try:
            converter.convert(arguments)
        except (Mismatch, RecursionError) as wrong:
            return f"; as the value of `{name}`: {wrong}" if converter.has_nested_structures else ""
        return f"; pass the value by name, as in {{{name!r}: …}}"


def _is_beside_others(name: str, arguments: Mapping[Any, Any]) -> bool:
    return len(arguments) > 1 and isinstance(arguments.get(name), Mapping)


def _without_partial(function: Callable[..., Any]) -> tuple[Callable[..., Any], set[str]]:
    """The function with the annotations and the docstring, and its keywords that are bound, so no caller sets them."""
    bound: set[str] = set()
    while isinstance(function, partial) and not hasattr(function, "__wrapped__"):
        bound.update(function.keywords)
        function = function.func
    return function, bound


def _hints(function: Callable[..., Any]) -> dict[str, Any]:
    try:
        return get_type_hints(function, include_extras=True)
    except NameError as wrong:
        raise TypeError(
            f"cannot resolve an annotation of {function!r}: {wrong}; define or import the type at module level"
        ) from None


def _field_with_default(function: Callable[..., Any], name: str, wanted: Any) -> Any:
    """The last ``pydantic.Field()`` in an annotation that has a default, or None. Raises ``TypeError`` for an alias."""
    found = None
    for field in filter(is_pydantic_field, get_args(wanted)[1:] if get_origin(wanted) is Annotated else ()):
        if (alias := field.validation_alias or field.alias) not in (None, name):
            raise TypeError(
                f"the parameter {name!r} of {function!r} has the alias {alias!r}, but callers send arguments by name: "
                "remove the alias, or make it a field of a model"
            )
        if not field.is_required():
            found = field
    return found


def _constant_default(function: Callable[..., Any], name: str, field: Any) -> Any:
    """``field``, unless its default differs from call to call: a task would get another one in each run."""
    if field.default_factory is not None and field.default_factory() != field.default_factory():
        raise TypeError(f"the default of {name!r} in {function!r} differs each time: make it a field of a model")
    return field


def _refuse_subclasses(arguments: Any, found: Any) -> None:
    """Raise ``Mismatch`` where an instance of a subclass would arrive as its base. Other unknown keys are ignored, so
    that a caller may be newer than the function."""
    for each in differences(arguments, found):
        subclasses: list[type] = type.__subclasses__(each.cls) if each.dropped else []
        for subclass in subclasses:
            subclasses += type.__subclasses__(subclass)
            if set(each.dropped) <= keys_of(subclass).keys() and _is_dump_of(subclass, each.given):
                base, name = each.cls.__name__, subclass.__name__
                text = f"a `{name}` would arrive as `{base}`, without `{each.dropped[0]}`: annotate `{base} | {name}`"
                raise Mismatch(text, each.path)


def _is_dump_of(cls: type, given: Mapping[Any, Any]) -> bool:
    """Whether ``given`` has a key for each field of ``cls``."""
    keys = keys_of(cls)
    return {keys.get(key) for key in given} >= set(keys.values()) - {None}
