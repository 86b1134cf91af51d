"""Parses a type annotation into a graph of ``Form`` nodes, from which converters and JSON schemas are built."""

from collections import Counter, OrderedDict, abc, defaultdict
from collections.abc import Iterator
from contextlib import suppress
from enum import Enum
from functools import cached_property
from types import GenericAlias, NoneType, UnionType
from typing import (
    Annotated,
    Any,
    Final,
    Literal,
    LiteralString,
    NamedTuple,
    Never,
    NotRequired,
    ReadOnly,
    Required,
    TypeVar,
    Union,
    get_args,
    get_origin,
)

import msgspec

from gossamer.crdt.core.dicts import FROZEN_DICT
from gossamer.crdt.typed.constraints import Constraints, constraints_of
from gossamer.crdt.typed.custom import CustomType, custom_type
from gossamer.crdt.typed.fields import (
    has_fields,
    is_model,
    is_pydantic_dataclass,
    is_text,
    is_typed_dict,
    keys_of,
    model_fields,
    optional_fields,
)
from gossamer.crdt.typed.hints import extra_items_of, field_types, substituted

COLLECTIONS: dict[Any, type] = {
    **dict.fromkeys((list, abc.Sequence, abc.MutableSequence, abc.Collection), list),
    **dict.fromkeys((set, abc.Set, abc.MutableSet), set),
    frozenset: frozenset,
    tuple: tuple,
}
MAPPINGS: dict[Any, type] = {
    **dict.fromkeys((dict, abc.Mapping, abc.MutableMapping, defaultdict), dict),
    FROZEN_DICT: FROZEN_DICT,
    Counter: Counter,
    OrderedDict: OrderedDict,
}


class Field(NamedTuple):
    name: str | None  # None: the tag of a struct
    key: str
    form: Form
    is_required: bool


class Form:
    """An annotation, taken apart one level.

    Values of the kind "any" are unchecked on purpose, and those of the kind "unknown" because no check is known.
    A "leaf" is a class without parts that msgspec converts, such as ``int`` or ``str``. A "text" is a class that can
    be rebuilt from ``str(value)``, such as a path.
    """

    kind: Literal[
        "any", "unknown", "leaf", "choice", "text", "model", "custom", "list", "tuple", "dict", "union", "structure"
    ]
    custom: CustomType  # set for the kind "custom", whose only part is the form of what is stored

    def __init__(self, annotation: Any) -> None:
        self.annotation = annotation
        self.kind = "unknown"
        self.cls: Any = None  # the class of its values
        self.parts: list[Form] = []  # the forms of its items, of its keys and values, of its options or of its fields
        self.fields: list[Field] = []
        self.extra: Form | None = None  # of the further keys that a ``TypedDict`` allows
        self.metas: tuple[msgspec.Meta, ...] = ()  # msgspec's constraints
        self.constraints: Constraints | None = None  # pydantic's constraints
        self.choices: tuple[Any, ...] = ()  # the values of a ``Literal``, or the members of an enum
        self.is_foreign = False  # msgspec may accept the annotation, but would not convert it correctly

    def below(self) -> list[Form]:
        """This form and all that it consists of."""
        found = [self]
        for form in found:
            found += [part for part in dict.fromkeys([*form.parts, form.extra]) if part and part not in found]
        return found

    @cached_property
    def is_native(self) -> bool:
        """Whether msgspec converts all of it, with the help of ``build_custom``."""
        if any(form.is_foreign or form.constraints or form.kind == "unknown" for form in self.below()):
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


def forms_of(annotation: Any) -> list[Form]:
    """The form of ``annotation``, followed by the forms of all that it refers to."""
    return _Parser().parse(annotation)


class _Parser:
    """Takes one annotation apart. Equal parts get the same form, so that a recursive type ends."""

    def __init__(self) -> None:
        self._forms: dict[Any, Form] = {}
        self._models_open = 0  # a model applies the constraints of its fields itself

    def parse(self, annotation: Any) -> list[Form]:
        self._form(annotation)
        return list(self._forms.values())

    def _form(self, annotation: Any) -> Form:
        # Annotations such as ``int | str`` and ``str | int`` are equal, so the key includes the repr to keep the order.
        # Inside a model, ``Annotated`` gets no ``constraints``, so that form must not be reused outside of one.
        try:
            key = (annotation, repr(annotation), self._models_open > 0 and "Annotated" in repr(annotation))
            if key in self._forms:
                return self._forms[key]
        except TypeError:  # the annotation is not hashable
            key = (id(annotation), "", False)
        form = Form(annotation)
        self._forms[key] = form  # before its parts, which may refer to it
        self._classify(form, annotation)
        if form.kind == "structure":
            form.parts = [field.form for field in form.fields]
        return form

    def _classify(self, form: Form, annotation: Any) -> None:
        annotation = NoneType if annotation is None else annotation
        cls = get_origin(annotation) or annotation
        arguments = get_args(annotation)
        if cls is Annotated:
            form.metas = (*(item for item in arguments[1:] if isinstance(item, msgspec.Meta)), *form.metas)
            if not self._models_open:
                form.constraints = form.constraints or constraints_of(arguments[0], arguments[1:])
            self._classify(form, arguments[0])
        elif cls in (Final, Required, NotRequired, ReadOnly):
            self._classify(form, arguments[0] if arguments else Any)
        elif isinstance(cls, TypeVar):
            with suppress(NameError, ImportError):  # the bound of a type parameter is evaluated only now
                self._classify(form, cls.__bound__ or Any)
            if form.kind == "unknown":
                form.kind = "any"
                form.is_foreign = True
        elif hasattr(cls, "__supertype__") or cls is LiteralString:
            self._classify(form, getattr(cls, "__supertype__", str))
        elif type(cls).__name__ == "TypeAliasType":
            with suppress(NameError, ImportError):
                value = substituted(cls.__value__, dict(zip(cls.__type_params__, arguments, strict=False)))
                self._classify(form, value)
        elif cls is Union or cls is UnionType:
            form.kind = "union"
            form.parts = [self._form(option) for option in arguments if option is not msgspec.UnsetType]
        elif cls is Literal:
            form.kind = "choice"
            form.choices = arguments
        elif cls is Any:
            form.kind = "any"
        elif isinstance(cls, type):
            self._classify_class(form, annotation, cls, arguments)

    def _classify_class(self, form: Form, annotation: Any, cls: Any, arguments: tuple[Any, ...]) -> None:
        form.cls = COLLECTIONS.get(cls) or MAPPINGS.get(cls) or cls
        if cls is tuple and hasattr(annotation, "__args__") and arguments[-1:] != (...,):
            form.kind = "tuple"
            form.parts = [self._form(item) for item in arguments]
        elif cls in COLLECTIONS:
            form.kind = "list"
            form.parts = [self._form(arguments[0] if arguments else Any)]
        elif cls in MAPPINGS:
            keys = arguments[0] if arguments else Any
            values = arguments[1] if len(arguments) > 1 else Any
            form.kind = "dict"
            form.parts = [self._form(keys), self._form(values)]
            form.is_foreign = cls in (Counter, OrderedDict, defaultdict)
        elif cls is abc.Iterable and arguments:
            # The plain values that can be iterated are a list, a dict for its keys, and a text for its letters.
            form.kind = "union"
            form.cls = None
            form.is_foreign = True
            options: list[Any] = [GenericAlias(list, arguments), GenericAlias(dict, (*arguments, Any))]
            if str in arguments:
                options.append(str)
            form.parts = [self._form(option) for option in options]
        elif (custom := custom_type(cls, arguments)) is not None:
            form.kind = "custom"
            form.custom = custom
            form.is_foreign = True
            form.parts = [self._form(custom.stored)]
        elif issubclass(cls, Enum):
            form.kind = "choice"
            form.choices = tuple(cls)
        elif cls is msgspec.Struct or (cls.__name__, cls.__module__) == ("BaseModel", "pydantic.main"):
            form.cls = None  # a bare base class defines no fields
        elif is_model(cls):
            form.kind = "model"
            fields = model_fields(cls).items()  # no `parts`: a model converts its fields itself
            self._models_open += 1
            form.fields = [
                Field(name, name, self._form(field.annotation), field.is_required()) for name, field in fields
            ]
            self._models_open -= 1
        elif has_fields(cls):
            form.fields = list(self._fields(annotation, cls))
            form.kind = "structure"
            form.cls = dict if is_typed_dict(cls) else cls
            if is_typed_dict(cls) and (extra := extra_items_of(annotation)) is not Never:
                form.extra = self._form(extra)
                form.is_foreign = True  # msgspec 0.23 drops those keys
            form.is_foreign |= is_pydantic_dataclass(cls)  # msgspec would skip its validation
            # msgspec 0.23 does not find a field with a name such as "größe" until it has encoded one.
            form.is_foreign |= (
                not issubclass(cls, msgspec.Struct) and not "".join(field.key for field in form.fields).isascii()
            )
        elif is_text(cls):
            form.kind = "text"
        elif cls is object or getattr(cls, "_is_protocol", False):
            form.kind = "any"
            form.cls = None
            form.is_foreign = True
        elif _is_supported(cls) and not isinstance(msgspec.inspect.type_info(cls), msgspec.inspect.CustomType):
            form.kind = "leaf"
        else:
            form.cls = None

    def _fields(self, annotation: Any, cls: Any) -> Iterator[Field]:
        hints = field_types(annotation)
        keys = keys_of(cls)
        if is_typed_dict(cls):
            for name, hint in hints.items():
                origin = get_origin(get_args(hint)[0] if get_origin(hint) is Annotated else hint)
                is_required = origin is Required or (origin is not NotRequired and name in cls.__required_keys__)
                yield Field(name, name, self._form(hint), is_required)
            return
        optional = optional_fields(cls)
        for key in sorted(keys, key=lambda key: keys[key] is not None):  # the tag first, as in a positional struct
            attribute = keys[key]
            if attribute is None:
                yield Field(None, key, self._form(Literal[cls.__struct_config__.tag]), False)
            else:
                yield Field(attribute, key, self._form(hints.get(attribute, Any)), attribute not in optional)
