"""Builds pydantic models from what ``model_dump()`` wrote, also where their fields have aliases."""

import inspect
import sys
from collections.abc import Callable
from contextlib import suppress
from datetime import date, datetime
from functools import partial
from typing import Any

import msgspec

from gossamer.crdt.typed.fields import alias_paths, cached, is_model, keys_of, model_fields, written_key
from gossamer.crdt.typed.forms import Form, forms_of
from gossamer.crdt.typed.plain import SCALARS, unchecked_plain

type Build = Callable[[Form, Any], Any]  # converts a plain value to the type of a form, or raises ``ValueError``

# What pydantic's constrained types hold, by their names. Their forms have no class.
_CONSTRAINED = {
    **dict.fromkeys(("PastDate", "FutureDate"), date),
    **dict.fromkeys(("AwareDatetime", "NaiveDatetime", "PastDatetime", "FutureDatetime"), datetime),
}


def build_custom(cls: Any, value: Any, build: Build) -> Any:
    """Build a type that msgspec does not know: a pydantic model, or a type that is stored as text."""
    if not is_model(cls):
        return cls(msgspec.convert(value, str))
    built = _validated(cls, value, build)
    if (dated := _form_with_date_union(cls)) is not None:
        # From text, pydantic may take a date for midnight, or the reverse. Only then do its validators get objects.
        with suppress(ValueError, TypeError, AttributeError):
            stored: set[str] = set()
            with_objects = _by_alias(dated, value, stored)
            if not stored <= _dates_in(dated, built):
                _, options = _reading(cls)
                again = cls.model_validate(with_objects, **options)
                return again if stored <= _dates_in(dated, again) else built
    return built


def _dates_in(form: Form, model: Any) -> set[str]:
    dates: set[str] = set()
    _by_alias(form, unchecked_plain(model), dates)
    return dates


def _validated(cls: Any, value: Any, build: Build) -> Any:
    form, options = _reading(cls)
    if form is not None:
        value = _by_alias(form, value)
    if nested := _fields_with_table_class(cls):
        value = _with_built_fields(cls, nested, value, build)
    try:
        return cls.model_validate(value, **options)
    except ValueError:
        # A strict model takes a datetime as text, or a tuple as a list, only from JSON.
        if not hasattr(cls, "model_validate_json"):
            raise
        # A table class of SQLModel would accept any JSON, without validation.
        text = None if _is_table_class(cls) else _as_json(value)
        if text is not None:
            with suppress(ValueError):
                return cls.model_validate_json(text, **options)
            raise
    # JSON has no bytes, no NaN and only text as keys. So the fields get their types here, and the model checks them.
    return cls.model_validate(_with_typed_fields(cls, value, build), **options)


def _is_table_class(cls: Any) -> bool:
    return is_model(cls) and bool(cls.model_config.get("table"))


@cached
def _fields_with_table_class(cls: Any) -> dict[str | None, Form]:
    """pydantic builds a nested table class with its constructor, which neither validates nor converts."""
    forms = _field_forms(cls).items()
    return {name: form for name, form in forms if any(_is_table_class(part.cls) for part in form.below())}


def _with_built_fields(cls: Any, forms: dict[str | None, Form], value: Any, build: Build) -> Any:
    if getattr(cls, "__pydantic_root_model__", False):
        return build(forms["root"], value)
    if not isinstance(value, dict):
        return value
    keys = keys_of(cls)
    return {key: build(forms[keys[key]], entry) if keys.get(key) in forms else entry for key, entry in value.items()}


def _with_typed_fields(cls: Any, value: Any, build: Build) -> Any:
    forms = _field_forms(cls)
    keys = keys_of(cls)
    if getattr(cls, "__pydantic_root_model__", False):
        return _typed(forms["root"], value, build)
    if not isinstance(value, dict):
        return value
    return {key: _typed(forms[keys[key]], entry, build) if keys.get(key) else entry for key, entry in value.items()}


def _typed(form: Form, value: Any, build: Build) -> Any:
    """``value`` as the type of its field. One that does not fit stays as it is, for the model to refuse."""
    with suppress(ValueError, TypeError):
        has_unknown = any(part.kind == "unknown" for part in form.below())
        text = _as_json(value) if has_unknown else None
        if text is not None:
            # Only pydantic knows its own types, such as `AwareDatetime`.
            return sys.modules["pydantic"].TypeAdapter(form.annotation).validate_json(text, strict=True)
        return build(form, value)
    return value


@cached
def _field_forms(cls: Any) -> dict[str | None, Form]:
    return {field.name: field.form for field in forms_of(cls)[0].fields}


@cached
def _reading(cls: Any) -> tuple[Form | None, dict[str, bool]]:
    """How a model reads what ``model_dump()`` wrote: its form if keys have to be renamed, and options for pydantic."""
    forms = forms_of(cls)
    models = [form.cls for form in forms if form.kind == "model"]
    if not any(map(_renamed, models)):
        return None, {}
    # `by_name` (pydantic 2.11) finds what cannot be renamed. It would read one key twice where a name is also an alias.
    is_safe = all(keys_of(model)[name] == name for model in models for name in model_fields(model))
    has_option = "by_name" in inspect.signature(cls.model_validate).parameters
    return forms[0], {"by_name": True} if is_safe and has_option else {}


@cached
def _renamed(cls: Any) -> dict[str, str | None]:
    """The keys that a model writes and does not read, each with the key that it reads. None: a computed field."""
    config = getattr(cls, "model_config", {})
    renamed: dict[str, str | None] = {key: None for key, name in keys_of(cls).items() if name is None}
    for name, field in model_fields(cls).items():
        written = written_key(cls, name)
        paths = alias_paths(field) if config.get("validate_by_alias", True) else []
        read = [path[0] for path in paths if len(path) == 1]
        if not paths or config.get("populate_by_name") or config.get("validate_by_name"):
            read.append(name)
        if written not in read:
            renamed[written] = read[0] if read else name
    return renamed


def is_date_union(form: Form) -> bool:
    """Whether ``form`` takes both dates and datetimes, and no other text."""
    classes = {part.cls or _CONSTRAINED.get(getattr(part.annotation, "__name__", "")) for part in form.parts}
    return form.kind == "union" and {date, datetime} <= classes and str not in classes


@cached
def _form_with_date_union(cls: Any) -> Form | None:
    forms = forms_of(cls)
    return forms[0] if any(map(is_date_union, forms)) else None


def _by_alias(form: Form, value: Any, dates: set[str] | None = None) -> Any:
    """``value`` with the keys that its models read. ``dates`` gets the texts of date unions, which become objects."""
    if dates is not None and isinstance(value, str) and is_date_union(form):
        dates.add(value)
        with suppress(ValueError):
            return msgspec.convert(value, datetime if "T" in value else date)
    if getattr(form.cls, "__pydantic_root_model__", False):
        return _by_alias(form.fields[0].form, value, dates)
    if type(value) in SCALARS:
        return value
    convert = partial(_by_alias, dates=dates)
    if form.kind == "union":
        options = [option for option in form.parts if _may_hold(option, value)]
        return convert(options[0], value) if len(options) == 1 else value
    if isinstance(value, list | tuple) and form.kind in ("list", "tuple", "structure"):
        parts = form.parts * len(value) if form.kind == "list" else form.parts
        return type(value)(map(convert, parts, value)) if len(parts) == len(value) else value
    if isinstance(value, dict) and form.kind == "dict":
        return {convert(form.parts[0], key): convert(form.parts[1], entry) for key, entry in value.items()}
    if not isinstance(value, dict) or form.kind not in ("model", "structure"):
        return value
    renamed = _renamed(form.cls) if form.kind == "model" else {}
    keys = keys_of(form.cls)
    # A key may be both the name of one field and the alias of another. It is read as a name only if some other key can
    # only be a name, and none can only be an alias.
    aliases = {to for key, to in renamed.items() if to != key}
    if (value.keys() & aliases) - renamed.keys() or value.keys() & renamed.keys() <= aliases:
        renamed = {key: to for key, to in renamed.items() if key not in aliases and to not in value}
    forms = {field.name: field.form for field in form.fields}
    found = {}
    for key, entry in value.items():
        new_key = renamed.get(key, key)
        if new_key is None and key in renamed:
            continue  # a computed field, which the model does not read
        part = forms.get(keys.get(new_key or key, key))
        found[new_key] = entry if part is None else convert(part, entry)
    return found


def _may_hold(form: Form, value: Any) -> bool:
    if form.kind == "model" and isinstance(value, dict):
        return value.keys() <= keys_of(form.cls).keys()
    return form.kind not in ("leaf", "choice", "text", "dict" if isinstance(value, list | tuple) else "list")


def _as_json(value: Any) -> bytes | None:
    """``value`` as JSON, if that changes nothing in it."""
    with suppress(TypeError, ValueError):
        text = msgspec.json.encode(value)
        if msgspec.msgpack.encode(msgspec.json.decode(text)) == msgspec.msgpack.encode(value):
            return text
    return None
