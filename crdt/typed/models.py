"""Builds pydantic models from what ``model_dump()`` wrote, also where their fields have aliases."""

from __future__ import annotations

import inspect
import sys
from collections.abc import Callable
from contextlib import suppress
from typing import Any, TypeAlias

import msgspec

from crdt.typed.fields import alias_paths, cached, is_model, keys_of, model_fields
from crdt.typed.forms import Form, forms_of
from crdt.typed.plain import SCALARS

Build: TypeAlias = Callable[[Form, Any], Any]  # converts a plain value to the type of a form, or raises ``ValueError``


def build_custom(cls: Any, value: Any, build: Build) -> Any:
    """msgspec asks for types that it does not know: models, and types that are stored as text."""
    if not is_model(cls):
        return cls(msgspec.convert(value, str))
    form, options = _reading(cls)
    if form is not None:
        value = _by_alias(form, value)
    try:
        return cls.model_validate(value, **options)
    except ValueError:
        # A strict model takes a datetime as text, or a tuple as a list, only from JSON.
        if not hasattr(cls, "model_validate_json"):
            raise
        if (text := _as_json(value)) is not None:
            with suppress(ValueError):
                return cls.model_validate_json(text, **options)
            raise
    # JSON has no bytes, no NaN and only text as keys. So the fields get their types here, and the model checks them.
    return cls.model_validate(_with_typed_fields(cls, value, build), **options)


def _with_typed_fields(cls: Any, value: Any, build: Build) -> Any:
    forms, keys = _field_forms(cls), keys_of(cls)
    if getattr(cls, "__pydantic_root_model__", False):
        return _typed(forms["root"], value, build)
    if not isinstance(value, dict):
        return value
    return {key: _typed(forms[keys[key]], each, build) if keys.get(key) else each for key, each in value.items()}


def _typed(form: Form, value: Any, build: Build) -> Any:
    """``value`` as the type of its field. One that does not fit stays as it is, for the model to refuse."""
    with suppress(ValueError, TypeError):
        if any(each.kind == "unknown" for each in form.below()) and (text := _as_json(value)) is not None:
            # Only pydantic knows its own types, such as `AwareDatetime`.
            return sys.modules["pydantic"].TypeAdapter(form.annotation).validate_json(text, strict=True)
        return build(form, value)
    return value


@cached
def _field_forms(cls: Any) -> dict[str | None, Form]:
    return {each.name: each.form for each in forms_of(cls)[0].fields}


@cached
def _reading(cls: Any) -> tuple[Form | None, dict[str, bool]]:
    """How a model reads what ``model_dump()`` wrote: its form if keys have to be renamed, and options for pydantic."""
    forms = forms_of(cls)
    models = [each.cls for each in forms if each.kind == "model"]
    if not any(map(_renamed, models)):
        return None, {}
    # `by_name` (pydantic 2.11) finds what cannot be renamed. It would read one key twice where a name is also an alias.
    is_safe = all(keys_of(each)[name] == name for each in models for name in model_fields(each))
    has_option = "by_name" in inspect.signature(cls.model_validate).parameters
    return forms[0], {"by_name": True} if is_safe and has_option else {}


@cached
def _renamed(cls: Any) -> dict[str, str | None]:
    """The keys that a model writes and does not read, each with the key that it reads. None: a computed field."""
    config = getattr(cls, "model_config", {})
    renamed: dict[str, str | None] = {key: None for key, name in keys_of(cls).items() if name is None}
    for name, field in model_fields(cls).items():
        written = (config.get("serialize_by_alias") and field.serialization_alias) or name
        paths = alias_paths(field) if config.get("validate_by_alias", True) else []
        read = [path[0] for path in paths if len(path) == 1]
        if not paths or config.get("populate_by_name") or config.get("validate_by_name"):
            read.append(name)
        if written not in read:
            renamed[written] = (*read, name)[0]
    return renamed


def _by_alias(form: Form, value: Any) -> Any:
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
    renamed, keys = _renamed(form.cls) if form.kind == "model" else {}, keys_of(form.cls)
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
