"""Reads a JSON schema, to give a word of the command line the type that a function expects."""

import math
import re
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from typing import Any

from gossamer.crdt.typed.schema_reader import (
    PARAMETERS,
    Schema,
    choices_of,
    field_options,
    is_binary,
    item_options,
    kind_of,
    kinds_of,
    options_of,
)
from gossamer.mesh.cli.input.spelling import choices
from gossamer.mesh.cli.output.values import parse, to_json
from gossamer.mesh.extensions.agents.cli.formats import FORMATS, in_format

BOOLEANS = {
    **dict.fromkeys(("true", "yes", "y", "on", "1"), True),
    **dict.fromkeys(("false", "no", "n", "off", "0"), False),
}

_WORDS = {
    "boolean": "true or false", "integer": "an integer", "number": "a number", "string": "a text",
    "array": "a JSON array", "object": "a JSON object", "null": "null",
}  # fmt: skip
_INTEGER = re.compile(r"[+-]?[0-9]{1,100}")
_NUMBER = re.compile(r"[+-]?([0-9]+\.?[0-9]*|\.[0-9]+)([eE][+-]?[0-9]+)?")


class WrongType(ValueError):
    """A text cannot be read as the expected type. The message completes a sentence about the field."""


@dataclass(frozen=True, slots=True)
class Expected:
    """The types that a value may have: each of ``options`` is a schema without unions and references, with the
    schema that it is a part of. Without options, nothing is known."""

    options: tuple[tuple[Schema, Any], ...] = ()

    @classmethod
    def of(cls, *schemas: Any) -> Expected:
        """A value that fits one of ``schemas``."""
        return cls._of_parts((each, each) for each in schemas)

    @classmethod
    def _of_parts(cls, parts: Iterable[tuple[Any, Any]]) -> Expected:
        options = [(each, root) for part, root in parts for each in options_of(part, root) or [{}]]
        return cls(tuple(options) if all(kinds_of(each) for each, _ in options) else ())

    @property
    def is_known(self) -> bool:
        return bool(self.options)

    def allows(self, kind: str) -> bool:
        """Whether a value of this JSON type may fit."""
        return not self.is_known or any(kind in kinds_of(each) for each, _ in self.options)

    @property
    def is_bytes(self) -> bool:
        values = [each for each, _ in self.options if kinds_of(each) != {"null"}]
        return bool(values) and all(map(is_binary, values))

    @property
    def _objects(self) -> list[tuple[Schema, Any]]:
        return [(each, root) for each, root in self.options if "object" in kinds_of(each)]

    @property
    def fields(self) -> list[str] | None:
        """The names of an object's fields, or None if it may have any."""
        objects = [each for each, _ in self._objects]
        if not objects or any(
            each.get("additionalProperties") or not isinstance(each.get("properties"), dict) for each in objects
        ):
            return None
        return list(dict.fromkeys(str(name) for each in objects for name in each["properties"]))

    @property
    def required(self) -> list[str]:
        lists = [found if isinstance(found := each.get("required"), list) else [] for each, _ in self._objects]
        return [name for name in self.fields or () if all(name in each for each in lists)]

    @property
    def is_parameters(self) -> bool:
        """Whether these are the parameters of a function, and not the fields of its only model."""
        return self.is_known and all(each.get("title") == PARAMETERS for each, _ in self.options)

    @property
    def only_parameter(self) -> str | None:
        """The parameter that receives a value without a name, if there is one."""
        fields = self.fields or []
        return fields[0] if self.is_parameters and len(fields) == 1 else None

    def field(self, name: str) -> Expected:
        return self._of_parts(
            (field, root) for option, root in self._objects for field in field_options([option], name, root)
        )

    def key(self, name: str) -> Any:
        """``name`` as a key of the object: a number if no key can be a text."""
        if not any("propertyNames" in each for each, _ in self._objects):
            return name
        keys = self._of_parts((each.get("propertyNames"), root) for each, root in self._objects)
        if keys.allows("string") or type(value := parse(name)) not in (int, float):
            return name
        return value if keys.fits(value) and to_json(value) == name else name

    @property
    def items(self) -> Expected:
        return self._of_parts((each.get("items"), root) for each, root in self.options if "array" in kinds_of(each))

    def item(self, at: int) -> Expected:
        """What is expected of one item of an array, which may be a tuple."""
        return self._of_parts(
            (item, root) for option, root in self.options for item in item_options([option], at, root)
        )

    @property
    def _texts(self) -> list[Schema]:
        return [each for each, _ in self.options if "string" in kinds_of(each)]

    @property
    def is_decimal(self) -> bool:
        """Whether a text is read as a ``Decimal``."""
        return bool(self._texts) and all(each.get("format") == "decimal" for each in self._texts)

    def formatted(self, text: str) -> str:
        """``text`` as its type is written, such as a time with its seconds. Raises ``WrongType``."""
        names = [str(each.get("format")) for each in self._texts]
        if not names or not FORMATS.keys() >= {*names}:
            return text
        for name in names:
            if (found := in_format(text, name)) is not None:
                return found
        raise WrongType(f"takes {' or '.join(FORMATS[name].words for name in dict.fromkeys(names))}, not {text!r:.80}")

    def fits(self, value: Any) -> bool:
        """Whether ``value`` has one of the types. What it contains is not checked."""
        return not self.is_known or any(_fits(each, value) for each, _ in self.options)

    def read(self, text: str) -> Any:
        """Return ``text`` as one of the types. Raises ``WrongType`` and ``ValueUnreadable``.

        Where both a text and another type fit, it is the other type only if nothing is lost: 01234 and 1.10 stay text.
        """
        if self.is_known and text == "null" and self.allows("null"):
            return None
        if self.is_bytes:
            return text.encode(errors="surrogateescape")
        if self.is_known and all(kinds_of(each) <= {"string", "null"} for each, _ in self.options) and self.fits(text):
            return text
        value = parse(text)
        if self.fits(value) and (type(value) not in (int, float) or to_json(value) == text):
            return value
        for each in _readings(text):
            if self.fits(each):
                return each
        if self.is_known and self.allows("array") and not text.lstrip().startswith("["):
            return [self.items.read_item(text)]
        raise WrongType(self._wanted(text))

    def read_item(self, text: str) -> Any:
        """As ``read``, for one item of an array: a single value does not become an array again."""
        if self.is_known and not text.lstrip().startswith("["):
            others = tuple(each for each in self.options if "array" not in kinds_of(each[0]))
            if not others:
                raise WrongType(f"takes arrays, not {text!r:.80}")
            return Expected(others).read(text)
        return self.read(text)

    def _wanted(self, text: str) -> str:
        listed = [choices_of(each) for each, _ in self.options if kinds_of(each) != {"null"}]
        if listed and None not in listed:
            names = [each if isinstance(each, str) else to_json(each) for some in listed for each in some or ()]
            return f"cannot be {text!r:.80}: {choices(text, names, 'valid values')}"
        kinds = {kind for each, _ in self.options for kind in kinds_of(each)}
        return f"takes {' or '.join(word for kind, word in _WORDS.items() if kind in kinds)}, not {text!r:.80}"


def _readings(text: str) -> Iterator[Any]:
    """Return the non-JSON interpretations of ``text``, the most literal one first."""
    yield text
    yield text.strip()
    word = text.strip().lower()
    if _INTEGER.fullmatch(word):
        yield int(word)
    if _NUMBER.fullmatch(word) and math.isfinite(float(word)):
        yield float(word)
    if word in BOOLEANS:
        yield BOOLEANS[word]
    if word in ("none", "null"):
        yield None


def _fits(option: Schema, value: Any) -> bool:
    if (listed := choices_of(option)) is not None:
        return any(kind_of(each) == kind_of(value) and each == value for each in listed)
    return kind_of(value) in kinds_of(option) or (kind_of(value) == "integer" and "number" in kinds_of(option))
