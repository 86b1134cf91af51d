"""Converts between plain values and annotated types, and describes the types as JSON schemas.

msgspec does the work for every type that it supports. The types that it does not support, such as unions of
dataclasses, are taken apart here, down to parts that it does. pydantic and numpy are never imported.
"""

from __future__ import annotations

import dataclasses
import inspect
import ipaddress
import re
import sys
from collections import Counter, OrderedDict, abc, defaultdict
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from datetime import datetime, time
from enum import Enum, Flag
from functools import cached_property, lru_cache
from pathlib import PurePath
from types import GenericAlias, NoneType, SimpleNamespace, UnionType
from typing import (
    Annotated,
    Any,
    Final,
    Literal,
    LiteralString,
    NamedTuple,
    NotRequired,
    Required,
    TypeVar,
    Union,
    get_args,
    get_origin,
    get_type_hints,
)

import msgspec
from msgspec import UNSET

from mesh.agents.call import Call

TYPES_CACHED = 1024  # a guess: more than a program has; bounds the memory of one that creates classes as it runs
SCALARS = frozenset({NoneType, bool, int, float, str, bytes})

# Keywords that a schema for answers has beyond JSON Schema, which other validators ignore.
LIMITS = "x-limits"  # arguments of `msgspec.Meta` that JSON Schema cannot express
KEYS = "x-keys"  # further keys that a model accepts, each with the property that it stands for, or None
LAX = "x-lax"  # the properties of a model that also accept a number or a boolean as text
FIELDS = "x-fields"  # how many fields an option of a union has; of those that fit, the one with the fewest is taken

T = TypeVar("T")

_DEFS = "#/$defs/"
_STREAMS = (abc.AsyncIterator, abc.AsyncIterable, abc.AsyncGenerator)
_COLLECTIONS: dict[Any, type] = {
    **dict.fromkeys((list, abc.Sequence, abc.MutableSequence, abc.Collection), list),
    **dict.fromkeys((set, abc.Set, abc.MutableSet), set),
    frozenset: frozenset,
    tuple: tuple,
}
_MAPPINGS: dict[Any, type] = {
    **dict.fromkeys((dict, abc.Mapping, abc.MutableMapping, defaultdict), dict),
    Counter: Counter,
    OrderedDict: OrderedDict,
}
_AS_TEXT = (PurePath, ipaddress.IPv4Address, ipaddress.IPv6Address, ipaddress.IPv4Network, ipaddress.IPv6Network)
_LOCATION = re.compile(r"(.*) - at `\$([^`]*)`", re.DOTALL)


def _cached(function: Callable[[Any], T]) -> Callable[[Any], T]:
    return lru_cache(TYPES_CACHED)(function)


class ArgumentsRefused(ValueError):
    """What a caller sent is not what the function takes; the text names the field."""


class Mismatch(ValueError):
    """A plain value does not fit a type. ``path`` leads to the field, as in ``.orders[0].item``."""

    def __init__(self, text: str, path: str = "") -> None:
        while found := _LOCATION.fullmatch(text):  # msgspec appends one location for each converter on the way out
            text, path = found[1], path + found[2]
        super().__init__(f"{text} - at `${path}`" if path else text)
        self.text, self.path = text, path


class Parameters:
    """What ``function`` takes and returns. A parameter annotated ``given`` (``Call``, or a task's context) gets that,
    and no caller sends it.

    A function whose only parameter is a structure (a dataclass, a msgspec or pydantic model, a ``TypedDict``) takes its
    fields directly, as in FastAPI. Raises ``TypeError`` for a function that cannot be called by name.
    """

    __slots__ = ("_call", "_fields", "_names", "_single", "result", "schema")

    def __init__(self, function: Callable[..., Any], given: type = Call) -> None:
        hints = _hints(function)
        self._call: str | None = None
        fields: list[tuple[str, Any] | tuple[str, Any, Any]] = []
        for name, each in inspect.signature(function).parameters.items():
            if each.kind in (each.VAR_POSITIONAL, each.VAR_KEYWORD, each.POSITIONAL_ONLY):
                raise TypeError(f"{function!r} takes {each}: callers send arguments by name, so write each one out")
            wanted = hints.get(name, Any)
            if wanted is given:
                self._call = name
            elif each.default is each.empty:
                fields.append((name, wanted))
            else:
                fields.append((name, wanted | msgspec.UnsetType if wanted is not Any else Any, UNSET))
        self._names = [name for name, *_ in fields]
        self._single = len(fields) == 1 and _is_structure(fields[0][1])
        self._fields = Converter(
            fields[0][1]
            if self._single
            else msgspec.defstruct("Arguments", fields, kw_only=True, forbid_unknown_fields=True)
        )
        returned = hints.get("return", Any)
        if get_origin(returned) in _STREAMS:
            returned = (*get_args(returned), Any)[0]
        try:
            self.schema = self._fields.schema()
            self.result = schema_of(returned)
        except TypeError as wrong:
            text = str(wrong).split("\n")[0]
            raise TypeError(f"no arguments can be checked against the annotations of {function!r}: {text}") from None

    def read(self, arguments: Any, call: Any) -> dict[str, Any]:
        """The keyword arguments for the function. A value that is no dict is its only parameter's. Raises
        ``ArgumentsRefused``."""
        if arguments is None:
            arguments = {}
        if not isinstance(arguments, Mapping) and not self._single and len(self._names) == 1:
            arguments = {self._names[0]: arguments}
        try:
            found = self._fields.convert(arguments)
            if self._single or self._fields.has_nested_structures:
                _refuse_subclasses(arguments, found)
        except (Mismatch, RecursionError) as wrong:
            raise ArgumentsRefused(str(wrong)) from None
        if self._single:
            given = {self._names[0]: found}
        else:
            given = {name: value for name in self._names if (value := getattr(found, name)) is not UNSET}
        if self._call is not None:
            given[self._call] = call
        return given


def _hints(function: Callable[..., Any]) -> dict[str, Any]:
    try:
        return get_type_hints(function, include_extras=True)
    except NameError as wrong:
        raise TypeError(
            f"an annotation of {function!r} is not known: {wrong}; define or import the type where the module begins"
        ) from None


def _refuse_subclasses(arguments: Any, found: Any) -> None:
    """Raise ``Mismatch`` where an instance of a subclass would arrive as its base. Other unknown keys are ignored, so
    that a caller may be newer than the function."""
    for each in differences(arguments, found):
        subclasses: list[type] = type.__subclasses__(each.cls) if each.dropped else []
        for subclass in subclasses:
            subclasses += type.__subclasses__(subclass)
            if set(each.dropped) <= _keys(subclass).keys() and _is_dump_of(subclass, each.given):
                base, name = each.cls.__name__, subclass.__name__
                text = f"a `{name}` would arrive as `{base}`, without `{each.dropped[0]}`: annotate `{base} | {name}`"
                raise Mismatch(text, each.path)


def _is_dump_of(cls: type, given: Mapping[Any, Any]) -> bool:
    """Whether ``given`` has a key for each field of ``cls``."""
    keys = _keys(cls)
    return {keys.get(key) for key in given} >= set(keys.values()) - {None}


# -- from objects to plain values ------------------------------------------------------------------------------------


def plain(value: Any) -> Any:
    """``value`` as plain values: dataclasses and models become dicts of their fields. Raises ``TypeError``."""
    if type(value) in SCALARS:
        return value
    return msgspec.to_builtins(value, builtin_types=(bytes,), enc_hook=_simpler)


def _simpler(value: Any) -> Any:
    """msgspec asks for types that it does not know."""
    cls = type(value)
    if hasattr(value, "get_secret_value"):
        raise TypeError(f"a `{cls.__name__}` would be sent in clear text: use `get_secret_value()` to allow that")
    if hasattr(value, "model_dump") and not isinstance(value, type):
        return value.model_dump()
    if _is_text(cls):
        return str(value)
    if cls.__module__ == "numpy" and hasattr(value, "dtype"):
        if cls.__name__ == "ndarray":
            raise TypeError("a numpy array is not supported: convert it with `tolist()`")
        if value.dtype.kind in "biufSU" and type(item := value.item()) in SCALARS:
            return item
    raise TypeError(f"the type `{cls.__name__}` is not supported: return plain values, dataclasses or models")


def fields_of(value: Any) -> dict[str, Any] | None:
    """The fields of a dataclass, struct or model by attribute name; None for any other value."""
    if not _has_fields(type(value)):
        return None
    keys = _keys(type(value))
    found = {name: getattr(value, name, UNSET) for name in keys.values() if name is not None}
    extra = getattr(value, "__pydantic_extra__", None) or {}
    return {name: each for name, each in found.items() if each is not UNSET} | extra


@_cached
def _has_fields(cls: type) -> bool:
    return _is_structure(cls) or bool(_keys(cls))


@_cached
def _keys(cls: type) -> dict[str, str | None]:
    """The keys that a plain form of ``cls`` may have, each with its attribute. None: a tag, or a computed field."""
    if issubclass(cls, msgspec.Struct):
        tag = cls.__struct_config__.tag_field
        return dict(zip(cls.__struct_encode_fields__, cls.__struct_fields__, strict=True)) | (
            {tag: None} if tag else {}
        )
    if dataclasses.is_dataclass(cls):
        return {each.name: each.name for each in dataclasses.fields(cls)}
    if hasattr(cls, "__attrs_attrs__"):
        return {each.name: each.name for each in cls.__attrs_attrs__}
    if issubclass(cls, tuple):
        return {name: name for name in getattr(cls, "_fields", ())}
    keys: dict[str, str | None] = {}
    for name, field in getattr(cls, "model_computed_fields", {}).items():
        keys |= {name: None, field.alias or name: None}
    fields = _model_fields(cls)
    keys |= {field.serialization_alias: name for name, field in fields.items() if field.serialization_alias}
    keys |= {name: name for name in fields}
    return keys | {path[0]: name for name, field in fields.items() for path in _alias_paths(field)}


def _model_fields(cls: Any) -> dict[str, Any]:
    return dict(getattr(cls, "model_fields", {})) if _is_model(cls) else {}


def _alias_paths(field: Any) -> list[list[Any]]:
    """The places at which pydantic looks for a field that has an alias."""
    aliases = getattr(field.validation_alias, "choices", [field.validation_alias])
    return [getattr(each, "path", [each]) for each in aliases if each is not None]


def _is_structure(wanted: Any) -> bool:
    return isinstance(wanted, type) and (
        dataclasses.is_dataclass(wanted)
        or _is_typed_dict(wanted)
        or issubclass(wanted, msgspec.Struct)
        or _is_model(wanted)
    )


def _is_typed_dict(cls: type) -> bool:
    return issubclass(cls, dict) and hasattr(cls, "__total__")  # also that of typing_extensions


def _is_model(wanted: Any) -> bool:
    return hasattr(wanted, "model_validate") and hasattr(wanted, "model_json_schema")


def _is_text(cls: type) -> bool:
    """Whether ``cls(str(value))`` is ``value``: paths, addresses, and pydantic's URLs."""
    return issubclass(cls, _AS_TEXT) or hasattr(cls, "unicode_string")


# -- from plain values to objects ------------------------------------------------------------------------------------


class _Field(NamedTuple):
    name: str | None  # None: the tag of a struct
    key: str
    form: _Form
    is_required: bool


class _Form:
    """An annotation, taken apart one level.

    ``cls``: the class of its values. ``parts``: the forms of its items, of its keys and values, or of its options.
    ``metas``: its constraints. The kind "any" is unchecked on purpose, "unknown" because it cannot be checked.
    """

    kind: Literal["any", "unknown", "leaf", "choice", "text", "model", "list", "tuple", "dict", "union", "structure"]

    def __init__(self, annotation: Any) -> None:
        self.annotation = annotation
        self.kind = "unknown"
        self.cls: Any = None
        self.parts: list[_Form] = []
        self.fields: list[_Field] = []
        self.metas: tuple[msgspec.Meta, ...] = ()
        self.choices: tuple[Any, ...] = ()
        self.is_foreign = False  # msgspec would take it for a class of the application

    def below(self) -> list[_Form]:
        """This form and all that it consists of."""
        found = [self]
        for form in found:
            found += [each for each in dict.fromkeys(form.parts) if each not in found]
        return found

    @cached_property
    def is_native(self) -> bool:
        """Whether msgspec converts all of it, with the help of ``_build_custom``."""
        if any(each.is_foreign or each.kind == "unknown" for each in self.below()):
            return False
        return _is_supported(self.annotation)

    @cached_property
    def is_positional(self) -> bool:
        """Whether the plain form of this structure is a list."""
        return issubclass(self.cls, tuple) or bool(self.config("array_like"))

    def config(self, name: str) -> Any:
        """A setting of a msgspec struct; None for other forms."""
        return getattr(getattr(self.cls, "__struct_config__", None), name, None)

    def constrained(self, cls: Any) -> Any:
        return Annotated[(cls, *self.metas)] if self.metas else cls


def _is_supported(annotation: Any) -> bool:
    try:
        msgspec.msgpack.Decoder(annotation)
    except Exception:  # noqa: BLE001 - it evaluates annotations, which may raise anything
        return False
    return True


class Converter:
    """Makes values of the type ``wanted`` from plain values. Parts of the type that cannot be checked count as ``Any``.

    ``union_members``: the classes that stand beside another one in a union, so that their plain form may be ambiguous.
    """

    def __init__(self, wanted: Any) -> None:
        self._forms: dict[Any, _Form] = {}
        self.root = self._form(wanted)
        self.forms = list(self._forms.values())
        unions = [
            [part for part in each.parts if part.cls is not NoneType]
            for each in self.forms
            if each.kind == "union" and Any not in get_args(each.annotation)
        ]
        members = {each.cls for options in unions if len(options) > 1 for each in options}
        self.union_members = tuple(members - {None, *SCALARS, *_COLLECTIONS, *_MAPPINGS})
        structures = {each for each in self.forms if each.kind in ("structure", "model")}
        self.has_nested_structures = bool(structures - {self.root})
        self.can_lose = bool(structures or self.union_members)

    def convert(self, value: Any) -> Any:
        """Raises ``Mismatch``, ``RecursionError``, and whatever else a validator of the application raises."""
        return _build(self.root, value, {})

    def schema(self, *, for_answers: bool = False) -> dict[str, Any]:
        """The JSON schema, with the type itself at the top. Raises ``TypeError``.

        ``for_answers``: with all that a node needs to check a value without having the type.
        """
        return _Schema(for_answers).of(self.root)

    def _form(self, annotation: Any) -> _Form:
        try:
            key = (annotation, repr(annotation))
            if key in self._forms:
                return self._forms[key]
        except TypeError:
            key = (id(annotation), "")
        form = self._forms[key] = _Form(annotation)  # before its parts, which may refer to it
        self._classify(form, annotation)
        if form.kind == "structure":
            form.parts = [each.form for each in form.fields]
        return form

    def _classify(self, form: _Form, annotation: Any) -> None:
        annotation = NoneType if annotation is None else annotation
        cls, arguments = get_origin(annotation) or annotation, get_args(annotation)
        if cls is Annotated:
            form.metas = (*(each for each in arguments[1:] if isinstance(each, msgspec.Meta)), *form.metas)
            self._classify(form, arguments[0])
        elif cls in (Final, Required, NotRequired) or getattr(cls, "_name", None) == "ReadOnly":
            self._classify(form, (*arguments, Any)[0])
        elif isinstance(cls, TypeVar):
            self._classify(form, cls.__bound__ or Any)
            if form.kind == "unknown":
                form.kind, form.is_foreign = "any", True
        elif hasattr(cls, "__supertype__") or cls is LiteralString:
            self._classify(form, getattr(cls, "__supertype__", str))
        elif type(cls).__name__ == "TypeAliasType":
            with suppress(NameError):
                value = _substituted(cls.__value__, dict(zip(cls.__type_params__, arguments, strict=False)))
                self._classify(form, value)
        elif cls is Union or cls is UnionType:
            form.kind, form.parts = "union", [self._form(each) for each in arguments if each is not msgspec.UnsetType]
        elif cls is Literal:
            form.kind, form.choices = "choice", arguments
        elif cls is Any:
            form.kind = "any"
        elif isinstance(cls, type):
            self._classify_class(form, annotation, cls, arguments)

    def _classify_class(self, form: _Form, annotation: Any, cls: Any, arguments: tuple[Any, ...]) -> None:
        form.cls = _COLLECTIONS.get(cls) or _MAPPINGS.get(cls) or cls
        if cls is tuple and hasattr(annotation, "__args__") and arguments[-1:] != (...,):
            form.kind, form.parts = "tuple", [self._form(each) for each in arguments]
        elif cls in _COLLECTIONS:
            form.kind, form.parts = "list", [self._form((*arguments, Any)[0])]
        elif cls in _MAPPINGS:
            form.kind, form.parts = "dict", [self._form(each) for each in (*arguments, Any, Any)[:2]]
            form.is_foreign = cls in (Counter, OrderedDict, defaultdict)
        elif cls is abc.Iterable and arguments:
            form.kind, form.cls, form.is_foreign = "union", None, True
            options = GenericAlias(list, arguments), GenericAlias(dict, (*arguments, Any)), *{str} & {*arguments}
            form.parts = [self._form(each) for each in options]
        elif issubclass(cls, Enum):
            form.kind, form.choices = "choice", tuple(cls)
        elif cls is msgspec.Struct or (cls.__name__, cls.__module__) == ("BaseModel", "pydantic.main"):
            form.cls = None  # says nothing about the fields
        elif _is_model(cls):
            form.kind = "model"
            fields = _model_fields(cls).items()  # no `parts`: a model converts its fields itself
            form.fields = [_Field(name, name, self._form(each.annotation), each.is_required()) for name, each in fields]
        elif _has_fields(cls):
            form.kind, form.fields = "structure", list(self._fields(annotation, cls))
            form.cls = dict if _is_typed_dict(cls) else cls
        elif _is_text(cls):
            form.kind = "text"
        elif cls is object or getattr(cls, "_is_protocol", False):
            form.kind, form.cls, form.is_foreign = "any", None, True
        elif _is_supported(cls) and not isinstance(msgspec.inspect.type_info(cls), msgspec.inspect.CustomType):
            form.kind = "leaf"
        else:
            form.cls = None

    def _fields(self, annotation: Any, cls: Any) -> Iterator[_Field]:
        hints, keys = _field_types(annotation), _keys(cls)
        if _is_typed_dict(cls):
            for name, hint in hints.items():
                origin = get_origin(get_args(hint)[0] if get_origin(hint) is Annotated else hint)
                is_required = origin is Required or (origin is not NotRequired and name in cls.__required_keys__)
                yield _Field(name, name, self._form(hint), is_required)
            return
        optional = _optional_fields(cls)
        for key, attribute in sorted(keys.items(), key=lambda each: each[1] is not None):
            if attribute is None:
                yield _Field(None, key, self._form(Literal[cls.__struct_config__.tag]), False)
            else:
                yield _Field(attribute, key, self._form(hints.get(attribute, Any)), attribute not in optional)


def converter_of(wanted: Any) -> Converter:
    """The converter for a type, from a cache if possible."""
    try:
        hash(wanted)
    except TypeError:
        return Converter(wanted)
    return _cached_converter(wanted)


_cached_converter = _cached(Converter)


def typed(wanted: Any, value: Any) -> Any:
    """``value``, which was kept as plain values, as the type ``wanted``, or as what the function ``wanted`` returns."""
    if inspect.isroutine(wanted):
        try:
            wanted = get_type_hints(wanted).get("return", Any)
        except (NameError, TypeError):
            return value
    try:
        return converter_of(wanted).convert(value)
    except Mismatch:
        return value


def annotations_of(owner: Any) -> dict[str, Any]:
    """The annotations of a function or of one class as they were written: text stays text."""
    if sys.version_info >= (3, 14):
        import annotationlib

        return annotationlib.get_annotations(owner, format=annotationlib.Format.FORWARDREF)
    return inspect.get_annotations(owner)


class _Unresolved:
    """Stands for a name in an annotation that is not defined at run time."""


def resolved(annotation: Any, module: dict[str, Any], local: Mapping[str, Any]) -> Any:
    """``annotation`` with its text evaluated. An undefined name becomes a class that cannot be checked."""
    holder, names = SimpleNamespace(__annotations__={"it": annotation}), dict(local)
    while True:
        try:
            return get_type_hints(holder, module, names, include_extras=True)["it"]
        except NameError as error:
            if error.name is None or error.name in names:
                return _Unresolved
            names[error.name] = _Unresolved
        except Exception:  # noqa: BLE001 - an annotation is any expression
            return _Unresolved


def _field_types(annotation: Any) -> dict[str, Any]:
    """The annotations of a class and its bases, with the arguments of generic classes filled in."""
    cls = get_origin(annotation) or annotation
    scope = dict(zip(getattr(cls, "__parameters__", ()), get_args(annotation), strict=False))
    hints: dict[str, Any] = {}
    for base in reversed(vars(cls).get("__orig_bases__", cls.__bases__)):
        if isinstance(get_origin(base) or base, type):
            hints |= _field_types(_substituted(base, scope))
    module = getattr(sys.modules.get(cls.__module__), "__dict__", {})
    local = {name: each for name, each in vars(cls).items() if isinstance(each, type) and name not in module}
    local |= {each.__name__: each for each in (cls, *vars(cls).get("__type_params__", ()))}
    for name, each in annotations_of(cls).items():
        hints[name] = _substituted(resolved(each, module, local), scope)
    return hints


def _substituted(annotation: Any, scope: dict[Any, Any]) -> Any:
    if isinstance(annotation, TypeVar):
        return scope.get(annotation, annotation)
    if scope and get_origin(annotation) and (parameters := getattr(annotation, "__parameters__", ())):
        with suppress(TypeError):
            return annotation[tuple(scope.get(each, each) for each in parameters)]
    return annotation


def _optional_fields(cls: Any) -> set[str]:
    """The fields that have a default."""
    if issubclass(cls, msgspec.Struct):
        defaults = zip(reversed(cls.__struct_fields__), reversed(cls.__struct_defaults__), strict=False)
        return {name for name, default in defaults if default is not msgspec.NODEFAULT}
    if dataclasses.is_dataclass(cls):
        missing = dataclasses.MISSING
        fields = dataclasses.fields(cls)
        return {each.name for each in fields if each.default is not missing or each.default_factory is not missing}
    if hasattr(cls, "__attrs_attrs__"):
        return {each.name for each in cls.__attrs_attrs__ if each.default is not sys.modules["attr"].NOTHING}
    return set(getattr(cls, "_field_defaults", ()))


# What each union made of each container, within one conversion. Without it a recursive union takes exponential time.
_Memo = dict[tuple[_Form, int], tuple[Any, Any]]


def _build(form: _Form, value: Any, memo: _Memo, step: str = "") -> Any:
    """``value`` as the type of ``form``. ``step`` leads from its container to it."""
    try:
        if form.kind in ("any", "unknown"):
            return value
        if form.is_native:
            return msgspec.convert(value, form.annotation, dec_hook=_build_custom)
        match form.kind:
            case "union":
                return _build_union(form, value, memo)
            case "structure":
                return _build_structure(form, value, memo)
            case "model" | "text":
                return _build_custom(form.cls, value)
            case "leaf":
                return msgspec.convert(value, form.constrained(form.cls))
            case "choice":
                for choice in form.choices:
                    if is_same(plain(choice), value):
                        return choice
                raise Mismatch(f"Invalid enum value {value!r:.100}")
            case "dict":
                keys, values = form.parts
                pairs = msgspec.convert(value, form.constrained(dict)).items()
                return form.cls({_build(keys, k, memo): _build(values, v, memo, f"[{k!r}]") for k, v in pairs})
        items = msgspec.convert(value, form.constrained(list))
        parts = form.parts if form.kind == "tuple" else form.parts * len(items)
        if len(parts) != len(items):
            raise Mismatch(f"Expected `array` of length {len(parts)}, got {len(items)}")
        return form.cls([_build(parts[at], item, memo, f"[{at}]") for at, item in enumerate(items)])
    except Mismatch as wrong:
        raise Mismatch(wrong.text, step + wrong.path) from None
    except (ValueError, TypeError, msgspec.ValidationError) as wrong:
        raise Mismatch(str(wrong), step) from None


def is_same(one: Any, other: Any) -> bool:
    """Whether two plain values are equal, where True is not 1, and a tuple is a list."""
    if isinstance(one, list | tuple) and isinstance(other, list | tuple):
        return len(one) == len(other) and all(map(is_same, one, other))
    return type(one) is type(other) and bool(one == other)


def _build_union(form: _Form, value: Any, memo: _Memo) -> Any:
    """The option that fits best, whatever the order of the options. Two that fit equally well are an error."""
    key = form, id(value)
    if key not in memo or type(value) in SCALARS:
        candidates, errors = [], []
        for option in form.parts:
            try:
                candidates.append((option, _build(option, value, memo)))
            except Mismatch as wrong:
                errors.append((option, wrong))
        memo[key] = value, _best(candidates, value) if candidates else _closest(errors)
    if isinstance(found := memo[key][1], Mismatch):
        raise found
    return found


def _best(candidates: list[tuple[_Form, Any]], value: Any) -> Any:
    def distance(option: _Form, built: Any) -> tuple[int, ...]:
        found = list(differences(value, built))
        dropped, filled = sum(len(each.dropped) for each in found), sum(each.filled for each in found)
        is_unchecked = option.kind in ("any", "unknown")
        return dropped, is_unchecked, built != value, type(built) is not type(value), filled

    if len(candidates) > 1:
        distances = [distance(*each) for each in candidates]
        candidates = [each for at, each in enumerate(candidates) if distances[at] == min(distances)]
    if len(candidates) > 1:
        with suppress(TypeError):  # prefer those that converted no field
            candidates = [each for each in candidates if plain(each[1]) == value] or candidates
    (first, built), *others = candidates
    for other, each in others:
        if each != built:
            names = " and ".join(sorted(f"`{type_name(each.annotation)}`" for each in (first, other)))
            return Mismatch(f"The value fits both {names}; add a `Literal` field that differs between them")
    return built


def _closest(errors: list[tuple[_Form, Mismatch]]) -> Mismatch:
    """The error of the option that the value followed furthest."""
    errors = [each for each in errors if each[0].cls is not NoneType] or errors
    depths = [wrong.path.count(".") + wrong.path.count("[") for _, wrong in errors]
    errors = [each for at, each in enumerate(errors) if depths[at] == max(depths)]
    if len({str(wrong) for _, wrong in errors}) == 1:
        return errors[0][1]
    reasons = "; ".join(f"`{type_name(option.annotation)}` ({wrong!s:.200})" for option, wrong in errors)
    return Mismatch(f"The value fits none of {reasons}")


def type_name(annotation: Any) -> str:
    """An annotation as it is written, without the names of modules."""
    return annotation.__name__ if isinstance(annotation, type) else re.sub(r"[\w.<>]+\.(?=\w)", "", repr(annotation))


def _build_structure(form: _Form, value: Any, memo: _Memo) -> Any:
    if form.is_positional:
        items = msgspec.convert(value, list)
        if len(items) > len(form.fields):
            raise Mismatch(f"Expected `array` of at most length {len(form.fields)}, got {len(items)}")
        given = {field.key: item for field, item in zip(form.fields, items, strict=False)}
    else:
        given = msgspec.convert(value, dict)
    if form.config("forbid_unknown_fields"):
        for key in given:
            if key not in _keys(form.cls):
                raise Mismatch(f"Object contains unknown field `{key}`")
    found = {}
    for name, key, part, is_required in form.fields:
        if key in given:
            built = _build(part, given[key], memo, f".{key}")
            if name is not None:
                found[name] = built
        elif is_required:
            raise Mismatch(f"Object missing required field `{key}`")
    return _instance(form.cls, found)


def _instance(cls: Any, fields: dict[str, Any]) -> Any:
    if hasattr(cls, "__attrs_attrs__"):
        return cls(
            **{each.alias: fields[each.name] for each in cls.__attrs_attrs__ if each.init and each.name in fields}
        )
    if not hasattr(cls, "__dataclass_fields__"):
        return cls(**fields)
    made = object.__new__(cls)  # as msgspec does: `__init__` may take other arguments than the fields
    for each in dataclasses.fields(cls):
        if each.name not in fields:
            fields[each.name] = each.default if each.default_factory is dataclasses.MISSING else each.default_factory()
        object.__setattr__(made, each.name, fields[each.name])
    if hasattr(made, "__post_init__") and not inspect.signature(made.__post_init__).parameters:  # no `InitVar`
        made.__post_init__()
    return made


def _build_custom(cls: Any, value: Any) -> Any:
    """msgspec asks for types that it does not know: models, and types that are stored as text."""
    if not _is_model(cls):
        return cls(msgspec.convert(value, str))
    form, options = _reading(cls)
    if form is not None:
        value = _by_alias(form, value)
    try:
        return cls.model_validate(value, **options)
    except ValueError:
        # A strict model takes a datetime as text, or a tuple as a list, only from JSON.
        if not hasattr(cls, "model_validate_json") or (text := _as_json(value)) is None:
            raise
        with suppress(ValueError):
            return cls.model_validate_json(text, **options)
        raise


@_cached
def _reading(cls: Any) -> tuple[_Form | None, dict[str, bool]]:
    """How a model reads what ``model_dump()`` wrote: its form if keys have to be renamed, and options for pydantic."""
    converter = Converter(cls)
    models = [each.cls for each in converter.forms if each.kind == "model"]
    if not any(map(_renamed, models)):
        return None, {}
    # `by_name` (pydantic 2.11) finds what cannot be renamed. It would read one key twice where a name is also an alias.
    is_safe = all(_keys(each)[name] == name for each in models for name in _model_fields(each))
    has_option = "by_name" in inspect.signature(cls.model_validate).parameters
    return converter.root, {"by_name": True} if is_safe and has_option else {}


@_cached
def _renamed(cls: Any) -> dict[str, str | None]:
    """The keys that a model writes and does not read, each with the key that it reads. None: a computed field."""
    config = getattr(cls, "model_config", {})
    renamed: dict[str, str | None] = {key: None for key, name in _keys(cls).items() if name is None}
    for name, field in _model_fields(cls).items():
        written = (config.get("serialize_by_alias") and field.serialization_alias) or name
        paths = _alias_paths(field) if config.get("validate_by_alias", True) else []
        read = [path[0] for path in paths if len(path) == 1]
        if not paths or config.get("populate_by_name") or config.get("validate_by_name"):
            read.append(name)
        if written not in read:
            renamed[written] = (*read, name)[0]
    return renamed


def _by_alias(form: _Form, value: Any) -> Any:
    """``value`` with the keys that the models in it read."""
    if type(value) in SCALARS:
        return value
    if form.kind == "union":
        options = [each for each in form.parts if _may_hold(each, value)]
        return _by_alias(options[0], value) if len(options) == 1 else value
    if getattr(form.cls, "__pydantic_root_model__", False):
        return _by_alias(form.fields[0].form, value)
    if isinstance(value, list | tuple) and form.kind in ("list", "tuple", "structure"):
        parts = form.parts * len(value) if form.kind == "list" else form.parts
        return type(value)(map(_by_alias, parts, value)) if len(parts) == len(value) else value
    if isinstance(value, dict) and form.kind == "dict":
        return {key: _by_alias(form.parts[1], each) for key, each in value.items()}
    if not isinstance(value, dict) or form.kind not in ("model", "structure"):
        return value
    renamed, keys = _renamed(form.cls) if form.kind == "model" else {}, _keys(form.cls)
    # A key that is the name of one field and the alias of another is a name only beside names, and no clear alias.
    aliases = {to for key, to in renamed.items() if to != key}
    if (value.keys() & aliases) - renamed.keys() or value.keys() & renamed.keys() <= aliases:
        renamed = {key: to for key, to in renamed.items() if key not in aliases and to not in value}
    forms = {each.name: each.form for each in form.fields}
    found = {}
    for key, each in value.items():
        if (to := renamed.get(key, key)) is not None or key not in renamed:
            part = forms.get(keys.get(to or key, key))
            found[to] = each if part is None else _by_alias(part, each)
    return found


def _may_hold(form: _Form, value: Any) -> bool:
    if form.kind == "model" and isinstance(value, dict):
        return value.keys() <= _keys(form.cls).keys()
    return form.kind not in ("leaf", "choice", "text", "dict" if isinstance(value, list | tuple) else "list")


def _as_json(value: Any) -> bytes | None:
    """``value`` as JSON, if that changes nothing in it."""
    with suppress(TypeError, ValueError):
        text = msgspec.json.encode(value)
        if msgspec.msgpack.encode(msgspec.json.decode(text)) == msgspec.msgpack.encode(value):
            return text
    return None


# -- what a conversion changed ---------------------------------------------------------------------------------------


class Difference(NamedTuple):
    """At ``path``, ``given`` became a ``cls``. ``dropped``: its keys that were ignored. ``filled``: how many fields got
    their default. ``is_changed``: it has another class or value."""

    path: str
    given: Any
    cls: type
    dropped: tuple[Any, ...] = ()
    filled: int = 0
    is_changed: bool = False


def differences(
    given: Any, built: Any, union_members: tuple[type, ...] = (), path: str = "", is_field: bool = False
) -> Iterator[Difference]:
    """Where ``built``, which was converted from the plain form of ``given``, differs from it.

    It is no difference that a value takes the type of its annotation, or stays plain where it has none.
    ``is_field``: both are fields of objects of one class, so their values have to be equal too.
    """
    cls = type(built)
    if given is built:
        return
    is_complete = type(given) is dict and given and given.keys() == _keys(cls).keys()
    if is_complete and SCALARS.issuperset(map(type, given.values())):  # the usual case, which has to be fast
        return
    old, new = fields_of(given), fields_of(built)
    pairs: list[tuple[str, Any, Any]] = []
    if new is not None and old is not None:
        if _origin(type(given)) is not _origin(cls):
            yield Difference(path, given, cls, is_changed=True)
            return
        if dropped := tuple(name for name in old if name not in new):
            yield Difference(path, given, cls, dropped)
        pairs, is_field = [(f".{name}", old[name], new[name]) for name in old if name in new], True
    elif isinstance(given, union_members) and not isinstance(built, union_members) and given != built:
        yield Difference(path, given, cls, is_changed=True)
    elif isinstance(given, dict) and new is not None:
        keys = _keys(cls) | {key: key for key in new}
        names = {key: name for key in given if (name := keys.get(key)) is not None and name in new}
        is_opaque = not _keys(cls) and _is_model(cls) and not hasattr(cls, "model_fields")
        if getattr(cls, "__pydantic_root_model__", False):
            pairs = [("", given, built.root)]
        elif not is_opaque:
            dropped, filled = tuple(key for key in given if key not in keys), len(new) - len(names)
            if dropped or filled:
                yield Difference(path, given, cls, dropped, filled)
            pairs, is_field = [(f".{key}", given[key], new[name]) for key, name in names.items()], False
    elif isinstance(built, dict) and (old is not None or isinstance(given, dict)):
        if old is not None and type(given := plain(given)) is not dict:
            return
        if len(built) < len(given):
            yield Difference(path, given, cls, tuple(key for key in given if key not in built))
        if len(built) != len(given) or built.keys() == given.keys():
            pairs = [(f"[{key!r}]", each, built[key]) for key, each in given.items() if key in built]
        else:  # the keys were converted
            pairs = [(f"[{key!r}]", given[key], each) for key, each in zip(given, built.values(), strict=True)]
    elif isinstance(given, list | tuple | set | frozenset):
        pairs = _items(given, built, new)
        if is_field and new is None and (built is None or (hasattr(built, "__len__") and len(built) != len(given))):
            yield Difference(path, given, cls, is_changed=True)
    elif is_field and _is_changed(given, built):
        yield Difference(path, given, cls, is_changed=True)
    for step, one, other in pairs:
        if type(one) not in SCALARS or (is_field and one != other):
            yield from differences(one, other, union_members, path + step, is_field)


def _items(given: Any, built: Any, fields: dict[str, Any] | None) -> list[tuple[str, Any, Any]]:
    """The items of a collection, each beside what it became."""
    if fields is not None:  # a named tuple, a struct with `array_like`, or a root model
        if getattr(built, "__pydantic_root_model__", False):
            return [("", given, built.root)]
        built = list(fields.values())
        given = list(given)[len(_keys(type(built))) - len(built) :] if len(given) > len(built) else given
    elif not isinstance(built, list | tuple | set | frozenset) or SCALARS.issuperset(map(type, built)):
        return []
    elif isinstance(built, set | frozenset):
        if not isinstance(given, set | frozenset):
            return []
        given, built = (sorted(items, key=lambda each: repr(plain(each))) for items in (given, built))
    return [(f"[{at}]", one, other) for at, (one, other) in enumerate(zip(given, built, strict=False))]


def _origin(cls: type) -> type:
    """``Box`` for pydantic's ``Box[int]``, which is a subclass."""
    return getattr(cls, "__pydantic_generic_metadata__", {}).get("origin") or cls


def _is_changed(given: Any, built: Any) -> bool:
    if type(given) is not type(built):
        return given is None or built is None
    with suppress(TypeError):
        return repr(plain(given)) != repr(plain(built))  # NaN is not equal to itself, nor is an ambiguous local time
    # The field is one that its model leaves out, or converts itself. Arrays and most objects cannot be compared.
    return any("__eq__" in vars(each) for each in type(given).__mro__[:-1]) and (given != built) is True


# -- JSON schemas ----------------------------------------------------------------------------------------------------


def schema_of(wanted: Any) -> dict[str, Any]:
    """The JSON schema of a type. Raises ``TypeError``."""
    return converter_of(wanted).schema()


class _Schema:
    """Writes one schema. The definitions of all its parts are collected at the top, where references point."""

    def __init__(self, for_answers: bool) -> None:
        self._for_answers = for_answers
        self._defs: dict[str, Any] = {}
        self._names: dict[_Form, str] = {}
        self._open: set[_Form] = set()

    def of(self, form: _Form) -> dict[str, Any]:
        top = self._describe(form)
        while set(top) == {"$ref"}:
            reference = top["$ref"]
            top = self._defs[reference.removeprefix(_DEFS)]
            if reference not in _references([*self._defs.values()]):
                del self._defs[reference.removeprefix(_DEFS)]
        return {**top, **({"$defs": self._defs} if self._defs else {})}

    def _describe(self, form: _Form) -> dict[str, Any]:
        if form.is_native and not self._for_answers:
            with suppress(TypeError, KeyError):  # some versions convert types that they cannot describe
                return self._from_msgspec(form.annotation)
        if form not in self._names and (form.kind == "structure" or form in self._open):
            name = self._names[form] = self._free_name(re.sub(r"\W", "_", type_name(form.annotation)))
            self._defs[name] = {}
        if form not in self._open and not self._defs.get(self._names.get(form, "")):
            self._open.add(form)
            found = self._body(form)
            self._open.remove(form)
            for meta in form.metas:
                found |= {key: text for key in ("title", "description") if (text := getattr(meta, key))}
            if form not in self._names:
                return found
            self._defs[self._names[form]] = found
        return {"$ref": _DEFS + self._names[form]}

    def _body(self, form: _Form) -> dict[str, Any]:
        parts = [self._describe(each) for each in form.parts]
        match form.kind:
            case "unknown":
                raise TypeError(f"{form.annotation!r} has no JSON schema")
            case "any":
                return {}
            case "model" | "text":
                return self._custom(form.cls)
            case "leaf":
                return self._leaf(form)
            case "choice" if form.cls is not None and issubclass(form.cls, Flag):
                return {"type": "integer", "minimum": 0, "maximum": sum(each.value for each in form.choices)}
            case "choice":
                return {"enum": plain(list(form.choices))}
            case "union":
                needs_tags = form.is_native and sum(bool(each.config("tag_field")) for each in form.parts) > 1
                classes = [each for each in form.parts if each.fields and each.cls is not dict]
                for option, part in zip(form.parts, parts, strict=True):
                    if needs_tags and option.config("tag_field"):
                        part["required"] = [option.config("tag_field")]
                    if self._for_answers and option in classes and len(classes) > 1:
                        part[FIELDS] = len(option.fields)
                return parts[0] if len(parts) == 1 else {"anyOf": parts}
            case "dict":
                found = msgspec.json.schema(form.constrained(dict))
                return found | {"propertyNames": parts[0], "additionalProperties": parts[1]}
            case "list":
                hashable = {"not": {"type": ["array", "object"]}} if form.cls in (set, frozenset) else {}
                return {**msgspec.json.schema(form.constrained(list)), "items": parts[0] or hashable}
            case "tuple":
                return _array(parts, len(parts))
        if form.is_positional:
            return _array(parts, sum(each.is_required or each.name is None for each in form.fields))
        return {
            "title": type_name(get_origin(form.annotation) or form.annotation),
            "type": "object",
            "properties": {field.key: part for field, part in zip(form.fields, parts, strict=True)},
            "required": [each.key for each in form.fields if each.is_required],
            **({"additionalProperties": False} if form.config("forbid_unknown_fields") else {}),
        }

    def _leaf(self, form: _Form) -> dict[str, Any]:
        found = msgspec.json.schema(form.constrained(form.cls))
        if form.cls in (datetime, time):
            found["format"] = "date-time" if form.cls is datetime else "time"
        if self._for_answers and form.cls is not str and found.get("type") == "string":
            names = ("tz", "min_length", "max_length")
            found[LIMITS] = {
                name: it for meta in form.metas for name in names if (it := getattr(meta, name)) is not None
            }
        return found

    def _from_msgspec(self, annotation: Any) -> dict[str, Any]:
        customs: dict[str, Any] = {}

        def placeholder(cls: type) -> dict[str, Any]:  # the references in a model's schema are not msgspec's
            customs[name := str(len(customs))] = cls
            return {"$custom": name}

        def filled(part: Any) -> Any:
            if isinstance(part, list):
                return [filled(each) for each in part]
            if not isinstance(part, dict):
                return part
            custom = self._custom(customs[part["$custom"]]) if "$custom" in part else {}
            return custom | {key: filled(each) for key, each in part.items() if key != "$custom"}

        before = set(self._defs)
        top = self._hoisted(msgspec.json.schema(annotation, schema_hook=placeholder))
        for name in [each for each in self._defs if each not in before]:
            self._defs[name] = filled(self._defs[name])
        return dict(filled(top))

    def _custom(self, cls: Any) -> dict[str, Any]:
        if not _is_model(cls):
            return {"type": "string", **_text_format(cls)}
        try:
            if self._for_answers and hasattr(cls, "__pydantic_core_schema__"):
                return self._hoisted(cls.model_json_schema(schema_generator=_answer_generator()))
            return self._hoisted(cls.model_json_schema())
        except RuntimeError as wrong:  # pydantic's errors of use
            raise TypeError(f"{cls!r} has no JSON schema: {wrong}") from None

    def _hoisted(self, schema: dict[str, Any]) -> dict[str, Any]:
        """``schema`` without its definitions, which move to the top. They get new names if one of theirs is taken."""
        defs = schema.get("$defs", {})
        is_clash = any(self._defs.get(name, each) != each or "$custom" in repr(each) for name, each in defs.items())
        names = {name: self._free_name(name, defs) if is_clash and name in self._defs else name for name in defs}
        references = {_DEFS + old: _DEFS + new for old, new in names.items()}

        def renamed(part: Any) -> Any:
            if isinstance(part, dict):
                return {key: renamed(each) for key, each in part.items()}
            if isinstance(part, list):
                return [renamed(each) for each in part]
            return references.get(part, part) if isinstance(part, str) else part

        self._defs |= {names[name]: renamed(each) for name, each in defs.items()}
        return {key: renamed(each) for key, each in schema.items() if key != "$defs"}

    def _free_name(self, name: str, taken: abc.Container[str] = ()) -> str:
        while name in self._defs or name in taken:
            name += "_"
        return name


def _references(part: Any) -> list[str]:
    if isinstance(part, dict):
        part = list(part.values())
    if isinstance(part, list):
        return [found for each in part for found in _references(each)]
    return [part] if isinstance(part, str) and part.startswith(_DEFS) else []


def _array(items: list[dict[str, Any]], least: int) -> dict[str, Any]:
    return {"type": "array", "minItems": least, "maxItems": len(items), **({"prefixItems": items} if items else {})}


def _text_format(cls: type) -> dict[str, str]:
    if issubclass(cls, _AS_TEXT):
        return {"format": "path" if issubclass(cls, PurePath) else cls.__name__.lower().removesuffix("address")}
    return {"format": "uri"}


@lru_cache(1)
def _answer_generator() -> type:
    """pydantic's schema generator, extended by what a model accepts beyond its schema."""

    class AnswerSchema(sys.modules["pydantic.json_schema"].GenerateJsonSchema):  # type: ignore[misc]
        def model_schema(self, schema: Any) -> Any:
            found, cls = super().model_schema(schema), schema["cls"]
            properties, keys = found.get("properties", {}), _keys(cls)
            listed = {keys.get(key): key for key in properties}
            if others := {
                key: listed.get(name) if name else None for key, name in keys.items() if key not in properties
            }:
                found[KEYS] = others
            fields = _model_fields(cls)
            lax = [
                listed[name] for name in fields if name in listed and "strict=True" not in repr(fields[name].metadata)
            ]
            if lax and not cls.model_config.get("strict"):
                found[LAX] = lax
            return found

    return AnswerSchema
