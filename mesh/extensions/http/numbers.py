"""Converts JSON numbers to the type that a schema expects: in JSON 5.0 is an integer, and A2A has only floats."""

import base64
import re
from collections.abc import Container, Sequence
from contextlib import suppress
from typing import Any

import msgspec

from gossamer.crdt.typed.schema_reader import (
    ANY_KIND,
    Schema,
    field_options,
    is_untyped,
    item_options,
    kinds_of,
    options_of,
)
from gossamer.mesh.base.loggers import escaping_logger
from gossamer.mesh.messaging.content.part import Part

SAFE_MAX = (1 << 53) - 1  # a larger float stands for several integers (RFC 7493, section 2.2)
INTEGER_MAX = 1 << 64  # the mesh has no larger integers, so a larger number counts as a float

_DIGITS = re.compile(r"-?[1-9][0-9]{15,19}")

log = escaping_logger("gossamer.gateway")


class Rounded(ValueError):
    """A number may be an integer that has lost digits. It is the client's error."""


class Written(float):
    """A number with the ``text`` that it had in JSON, since a ``Decimal`` needs all of its digits."""

    def __init__(self, text: str) -> None:
        self.text = text


def may_be_rounded(number: float) -> bool:
    """Whether this float may have been another integer."""
    return SAFE_MAX < abs(number) <= INTEGER_MAX


def with_integers(
    value: Any, schema: Schema | None, doubtful: Container[float] = (), *, has_base64: bool = False
) -> Any:
    """``value`` with an ``int`` where ``schema`` wants one, and it has a whole float or a large integer as text.

    A ``Written`` becomes its text where a ``Decimal`` is wanted.
    A number in ``doubtful`` raises ``Rounded`` where an integer is wanted, and is logged where no type is.
    ``has_base64``: the client's schema asks for the bytes of a pydantic model in base64, so they are decoded.
    """
    root = schema or {}

    def read(value: Any, options: list[Schema], path: str) -> Any:
        match value:
            case Written() if any(each.get("format") == "decimal" for each in options):
                return value.text
            case Written():
                return read(float(value), options, path)
            case float() if value in doubtful and _kinds(options) & {"integer", "number"} != {"number"}:
                problem = (
                    f"the number at `{path:.200}` may have lost digits, since A2A carries integers exactly only up to "
                    f'{SAFE_MAX}. Send it as a string, such as "{SAFE_MAX + 2}"'
                )
                if "integer" in _kinds([each for each in options if not is_untyped(each)]):
                    raise Rounded(problem)
                log.warning("%s", problem)
            case float() if value.is_integer() and abs(value) <= SAFE_MAX:
                return int(value) if _kinds(options) & {"integer", "number"} == {"integer"} else value
            case str() if has_base64 and _is_model_bytes(options):
                return _decoded(value)
            case str() if _DIGITS.fullmatch(value) and abs(int(value)) > SAFE_MAX:
                return int(value) if _kinds(options) & {"integer", "string"} == {"integer"} else value
            case dict():
                found = {
                    key: read(each, field_options(options, key, root), f"{path}.{key}") for key, each in value.items()
                }
                return _with_number_keys(found, options, root)
            case list():
                is_tuple = any("prefixItems" in option for option in options)
                items = item_options(options, 0, root)
                return [
                    read(each, item_options(options, at, root) if is_tuple else items, f"{path}[{at}]")
                    for at, each in enumerate(value)
                ]
            case Part():
                read(value.data, [{}], path)
        return value

    return read(value, options_of(root, root), "$")


def _is_model_bytes(options: Sequence[Schema]) -> bool:
    formats = [option.get("format") for option in options if "string" in _kinds([option])]
    return bool(formats) and all(format == "binary" for format in formats)


def _decoded(text: str) -> bytes | str:
    """Return the bytes that give exactly ``text`` in base64. Any other text stays, and the model reads it as UTF-8."""
    with suppress(ValueError):
        raw = base64.b64decode(text, validate=True)
        if base64.b64encode(raw).decode() == text:
            return raw
    return text


def _kinds(options: Sequence[Schema]) -> set[str]:
    """The JSON types that these schemas accept. One without a type counts for all."""
    return {kind for option in options for kind in kinds_of(option) or ANY_KIND}


def _with_number_keys(value: dict[Any, Any], options: Sequence[Schema], root: Schema) -> dict[Any, Any]:
    """``value`` with numbers as keys, if no text is accepted there. In JSON each key is a text."""
    objects = [each for each in options if "object" in _kinds([each])]
    kinds = _kinds([option for each in objects for option in options_of(each.get("propertyNames", True), root)])
    if kinds and kinds <= {"integer", "number"}:
        with suppress(msgspec.ValidationError):  # the function's own check names the key
            wanted: Any = dict[int, Any] if kinds == {"integer"} else dict[float, Any]
            found: dict[Any, Any] = msgspec.convert(value, wanted, str_keys=True)
            return found if len(found) == len(value) else value
    return value
