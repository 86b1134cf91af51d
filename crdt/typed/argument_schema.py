"""Completes the JSON schema of a function's arguments with what callers need beyond the types.

Language models choose arguments by their descriptions. Gateways refuse unknown fields, so they need every accepted key.
"""

import inspect
from collections.abc import Iterable, Sequence
from contextlib import suppress
from types import UnionType
from typing import Annotated, Any, NotRequired, Required, Union, get_args, get_origin

from gossamer.crdt.typed.fields import alias_paths, keys_of, model_fields
from gossamer.crdt.typed.forms import Form
from gossamer.crdt.typed.schema import KEYS
from gossamer.crdt.typed.schema_reader import rewritten

PARAMETER = "x-parameter"  # the name under which a function also takes the structure that is its only parameter
_WRAPPERS = (Annotated, Required, NotRequired)


def completed(schema: dict[str, Any], forms: Sequence[Form], docstring: str, parameter: str | None) -> dict[str, Any]:
    """Return ``schema`` with descriptions, ``KEYS`` and ``PARAMETER``. ``forms`` are those of its type.

    A field keeps the description that it has. Otherwise it gets the text in its ``Annotated``, or its entry in the
    docstring of its class, or its entry in ``docstring``, which is that of the function.
    """
    classes = {_class_of(form): form for form in forms if form.kind in ("structure", "model")}

    def complete(part: dict[str, Any]) -> dict[str, Any]:
        matches = [(cls, form) for cls, form in classes.items() if _is_schema_of(part, cls, form)]
        return _with_class(part, *matches[0]) if len(matches) == 1 else part

    whole = _described(rewritten(schema, complete), _entries_of(docstring))
    return whole | {PARAMETER: parameter} if parameter else whole


def _class_of(form: Form) -> Any:
    annotation = form.annotation if form.cls is dict else form.cls  # the values of a ``TypedDict`` are dicts
    while get_origin(annotation) in _WRAPPERS:
        annotation = get_args(annotation)[0]
    return get_origin(annotation) or annotation


def _attributes_of(form: Form) -> dict[str, str | None]:
    """The keys that a value of this form may have, each with its attribute."""
    return keys_of(form.cls) if form.kind == "model" else {field.key: field.name for field in form.fields}


def _is_schema_of(part: dict[str, Any], cls: Any, form: Form) -> bool:
    config = getattr(cls, "model_config", {}) if form.kind == "model" else {}
    title = config.get("title") or getattr(cls, "__name__", "")
    has_title = str(part.get("title")).partition("[")[0] == title.partition("[")[0]
    return has_title and "properties" in part and part["properties"].keys() <= _attributes_of(form).keys()


def _with_class(part: dict[str, Any], cls: Any, form: Form) -> dict[str, Any]:
    attributes = _attributes_of(form)
    fields = model_fields(cls)
    texts = _entries_of(inspect.cleandoc(cls.__doc__ or "")) if isinstance(cls, type) else {}
    for field in form.fields:
        metadata = fields[field.key].metadata if fields else ()
        if field.name and (text := _text_in([*metadata, *_metadata_of(field.form.annotation)])):
            texts[field.name] = text
    part = _described(part, {key: texts[name] for key, name in attributes.items() if name in texts})

    listed = {attributes[key]: key for key in part["properties"]}
    nested = {path[0] for field in fields.values() for path in alias_paths(field) if len(path) > 1}
    others = {
        key: None if name is None or key in nested else listed.get(name)
        for key, name in attributes.items()
        if key not in part["properties"]
    }
    return part | {KEYS: others} if others else part


def _described(part: dict[str, Any], texts: dict[str, str]) -> dict[str, Any]:
    if not texts or "properties" not in part:
        return part
    properties = {
        key: {"description": texts[key], **field} if key in texts and isinstance(field, dict) else field
        for key, field in part["properties"].items()
    }
    return part | {"properties": properties}


def _metadata_of(annotation: Any) -> list[Any]:
    """The metadata of an annotation, also of one that is optional."""
    origin = get_origin(annotation)
    if origin is Annotated:
        return [*_metadata_of(annotation.__origin__), *annotation.__metadata__]
    if origin in (*_WRAPPERS, Union, UnionType):
        return [item for option in get_args(annotation) for item in _metadata_of(option)]
    return []


def _text_in(metadata: Iterable[Any]) -> str:
    """The last text, or ``typing_extensions.Doc``: the outermost is the most specific."""
    texts = [text for item in metadata if isinstance(text := getattr(item, "documentation", item), str)]
    return inspect.cleandoc(texts[-1]) if texts else ""


def _entries_of(docstring: str) -> dict[str, str]:
    """The descriptions of parameters or attributes by name, in the style of Google, NumPy, Sphinx or Epydoc."""
    if "\n" not in docstring and not docstring.startswith((":", "@")):
        return {}  # the usual docstring of one sentence spares a start the import
    import docstring_parser

    with suppress(Exception):  # any text is a valid docstring
        # Without the empty line, the library would unindent the entries below an "Args:" in the first line.
        entries = docstring_parser.parse(f"\n{docstring}").params
        return {
            name.strip(): entry.description
            for entry in entries
            if entry.description
            for name in entry.arg_name.split(",")
        }
    return {}
