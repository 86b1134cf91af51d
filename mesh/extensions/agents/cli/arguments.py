"""Parses the command-line arguments of ``task submit``, ``call`` and ``task answer`` into one value, without I/O."""

import json
import re
import shlex
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from decimal import Decimal
from itertools import islice, product
from typing import Any

from gossamer.mesh.cli.input.spelling import choices, nearest
from gossamer.mesh.cli.input.text_files import text_of
from gossamer.mesh.cli.output.values import DEPTH_MAX, Number, ValueUnreadable, parse
from gossamer.mesh.control.errors import Misused
from gossamer.mesh.extensions.agents.cli.schemas import BOOLEANS, Expected, WrongType

NESTING_MAX = 256  # twice what a node takes, and within Python's stack
WARNINGS_MAX = 3  # about numbers, and about nested fields: a file may have thousands of them
READINGS_MAX = 64  # interpretations of words whose type is not known yet
READINGS_CHARS_MAX = 8000  # length of all of them together

_PAIR = re.compile(r"([^\W\d][\w-]*(?:\.[\w-]+)*)(:?)=(.*)", re.DOTALL)
_STRING_OR_CONSTANT = re.compile(r'"(?:[^"\\]|\\.)*"|(NaN|-?Infinity)')
_JSON_REMEDY = 'JSON keys and strings need double quotes: \'{"topic": "tea"}\'; or write topic=tea'

Complaint = tuple[str, str]  # what is wrong, and the remedy


@dataclass(frozen=True, slots=True)
class Pair:
    """``NAME=TEXT``, ``NAME:=JSON``, or a field whose ``content`` is that of a file."""

    name: str
    content: str | bytes
    is_json: bool = False
    source: str = ""  # the file that it is from

    @classmethod
    def of(cls, word: str) -> Pair | None:
        """The pair in ``word``, if it has that form."""
        found = _PAIR.fullmatch(word)
        return found and cls(found[1], found[3], bool(found[2]))


@dataclass(frozen=True, slots=True)
class Document:
    """A file with the whole value. ``is_json``: its name ends in .json, so it is never plain text."""

    source: str
    content: bytes
    is_json: bool = False


@dataclass(slots=True)
class Reading:
    """The parsed value, and the warnings to print.

    ``is_guessed``: it was made from pairs without a schema. ``or_text`` is then the only word, which may be a text.
    """

    value: Any
    warnings: list[Complaint] = field(default_factory=list)
    is_guessed: bool = False
    or_text: str | None = None


@dataclass(frozen=True, slots=True)
class Input:
    """The user's input: command-line words, a file with the whole value, and files with single fields."""

    words: Sequence[str] = ()
    document: Document | None = None
    files: Sequence[Pair] = ()

    def as_arguments(self, expected: Expected, what: str) -> Reading:
        """Read it as the arguments of the function ``what``. Raises ``Misused`` and ``ValueUnreadable``."""
        only = expected.only_parameter
        bare = None if only is None else expected.field(only)
        warnings: list[Complaint] = []
        word = self._only_word or ""
        pair, takes_text = Pair.of(word), bare is not None and bare.allows("string")
        if pair and takes_text and nearest(pair.name.partition(".")[0], expected.fields or ()) is None:
            # Programs pass a text such as "a=b" to a function with one parameter.
            remedy = f"write {shlex.quote(f'{only}={word}'):.200} to avoid this warning"
            return Reading(word, [(f"{what} has no field {pair.name!r}, so the whole text goes to {only!r}", remedy)])
        value, pairs = self._split(expected, bare)
        if pairs:
            value = _with_pairs(value, pairs, expected, what)
            if problem := next(_problems(value, expected, what), None):
                raise Misused(*problem)
        elif isinstance(value, dict):
            warnings += _problems(value, expected, what)  # the agent decides: it may be newer than its listed schema
        if not isinstance(value, dict):
            if complaint := _base64(word, value, bare or Expected()):
                warnings.append(complaint)
            value = _as_expected(value, bare or Expected(), warnings)
            parts = [(only or "", value, bare or Expected())]
        elif _is_wrapped(value, expected):
            value = {name: _as_expected(each, expected, warnings) for name, each in value.items()}
            parts = [(name, each, expected) for name, each in value.items()]
        else:
            value = _as_expected(value, expected, warnings)
            parts = [(name, each, expected.field(name)) for name, each in value.items()]
        warnings += islice((each for part in parts for each in _unknown_fields(*part)), WARNINGS_MAX)
        is_guessed = bool(pairs) and not expected.is_known
        return Reading(value, warnings, is_guessed, self._only_word if is_guessed else None)

    def as_answer(self, expected: Expected, what: str) -> Reading:
        """Read it as the answer to the question ``what``. Raises ``Misused`` and ``ValueUnreadable``."""
        if (word := self._only_word) is not None and Pair.of(word) and expected.allows("string"):
            warning = f"{what} declares no type, so the answer is sent as a string", "give an object as JSON"
            return Reading(word, [] if expected.is_known else [warning])
        value, pairs = self._split(expected, expected)
        warnings: list[Complaint] = []
        value = _with_pairs(value, pairs, expected, what) if pairs else value
        if complaint := _python_constant(word, value, expected) or _base64(word, value, expected):
            warnings.append(complaint)
        return Reading(_as_expected(value, expected, warnings), warnings)

    def other_readings(self) -> list[Any]:
        """Return what the words may mean once their type is known: 12345 may be a text, and yes a boolean."""
        if self.document is not None or self.files:
            return []
        limit = min(READINGS_MAX, READINGS_CHARS_MAX // (1 + sum(map(len, self.words))))
        unknown = Expected()
        readings = []
        for words in islice(product(*map(_spellings, self.words)), limit):
            with suppress(Misused, ValueUnreadable):
                value, pairs = Input(words)._split(unknown, unknown)
                value = _with_pairs(value, pairs, unknown, "") if pairs else value
                readings.append(_as_expected(value, unknown, []))
        return readings

    @property
    def _only_word(self) -> str | None:
        return self.words[0] if len(self.words) == 1 and self.document is None and not self.files else None

    def _split(self, expected: Expected, bare: Expected | None) -> tuple[Any, list[Pair]]:
        """The value that was given as a whole, and the pairs that change it. ``bare``: the type of a plain value."""
        words, saved, pairs = list(self.words), list[Pair](), [*self.files]
        value: Any = {}
        if self.document is not None:
            value, saved = _read_document(self.document, expected, bare)
        elif words and Pair.of(words[0]) is None:
            value = _read_value(words.pop(0), "VALUE", bare)
        for word in words:
            if (pair := Pair.of(word)) is None:
                remedy = "write each argument as NAME=VALUE, and quote values with spaces: topic='green tea'"
                raise Misused(f"the argument {word!r:.80} has no name", remedy)
            pairs.append(pair)
        saved, pairs = ([_as_declared(each, expected) for each in some] for some in (saved, pairs))
        typed = tuple(f"{each.name}." for each in pairs)
        return value, [*(each for each in saved if not f"{each.name}.".startswith(typed)), *pairs]


def _spellings(word: str) -> list[str]:
    """Return ``word``, and its explicit forms for the other types that it may have."""
    pair = Pair.of(word)
    if pair is not None and pair.is_json:
        return [word]
    prefix, text = ("", word) if pair is None else (f"{pair.name}:=", str(pair.content))
    spellings = [word]
    if isinstance(parse(text), int | float):
        spellings.append(prefix + json.dumps(text))
    if text.lower() in BOOLEANS:
        spellings.append(prefix + json.dumps(BOOLEANS[text.lower()]))
    return spellings


def read_json(text: str, source: str) -> Any:
    """Parse ``text``, which has to be JSON. Raises ``Misused`` with the place of the error, and ``ValueUnreadable``."""
    if (value := parse(text, Number)) != text:
        return value
    try:
        json.loads(text)
        constant = next(each for each in _STRING_OR_CONSTANT.finditer(text) if each[1])  # only Python takes these
        raise json.JSONDecodeError(f"JSON does not allow {constant[1]}", text, constant.start())
    except json.JSONDecodeError as wrong:
        rest = text[wrong.pos :].partition("\n")[0][:20]
        near = f"before {rest!r}" if rest else "at the end"
        reason = wrong.msg.removesuffix(" at").removesuffix(" starting")
        place = f"line {wrong.lineno}, column {wrong.colno}, {near}"
        raise Misused(f"{source} is not valid JSON ({place}): {reason}", _JSON_REMEDY) from None


def read_option(text: str, option: str, schema: Any) -> Reading:
    """Read the value of ``option``, whose ``schema`` may be None. Raises ``Misused`` and ``ValueUnreadable``."""
    expected, warnings = Expected.of(schema), list[Complaint]()
    value = _as_expected(_read_value(text, option, expected), expected, warnings)
    if complaint := _python_constant(text, value, expected) or _base64(text, value, expected):
        raise Misused(*complaint)
    if schema is None and isinstance(value, float) and repr(value) != text and not warnings:
        warnings.append((f"{text:.80} is sent as the float {value!r}", "for a Decimal, put it in double quotes"))
    return Reading(value, warnings)


def _python_constant(word: str | None, value: Any, expected: Expected) -> Complaint | None:
    """Return a warning if ``word`` was read as a string but may mean a constant. The string "False" is truthy."""
    meant = {"True": "true", "False": "false", "None": "null"}.get(word or "")
    if meant is None or value != word or not expected.fits(parse(meant)):
        return None
    return f"{word} is not JSON, so it is sent as a string", f"write {meant}, or '\"{word}\"' for the string"


def _base64(word: str | None, value: Any, expected: Expected) -> Complaint | None:
    """Return a warning if a node would decode ``word``, which may mean its own bytes: "paid" is valid Base64."""
    if not word or value != word or not expected.is_bytes:
        return None
    return f"{word!r:.80} is a string, which is decoded as Base64 for bytes", """write '{"$bytes": "BASE64"}'"""


def _as_expected(value: Any, expected: Expected, warnings: list[Complaint], depth: int = 0) -> Any:
    """``value`` as a node reads it: a ``Decimal`` as the text of its digits, a time in full, and typed keys."""
    if depth > NESTING_MAX:
        raise ValueUnreadable("the value is nested too deeply")
    if isinstance(value, dict):
        found = {
            expected.key(key): _as_expected(each, expected.field(key), warnings, depth + 1)
            for key, each in value.items()
        }
        if len(found) < len(value):
            raise ValueUnreadable("two keys of a JSON object convert to the same number")
        return found
    if isinstance(value, list):
        return [_as_expected(each, expected.item(at), warnings, depth + 1) for at, each in enumerate(value)]
    if isinstance(value, str):
        with suppress(WrongType):  # the agent decides
            return expected.formatted(value)
    if type(value) is int and not -(2**63) <= value < 2**64 and expected.is_decimal:
        return str(value)
    if not isinstance(value, Number):
        return value
    number = float(value)
    if repr(number) != value.text and expected.is_decimal:
        return value.text
    if expected.allows("string") and _loses_digits(value) and len(warnings) < WARNINGS_MAX:
        warnings.append((f"{value.text:.80} is sent as the float {number!r}", "for a Decimal, put it in double quotes"))
    return number


def _loses_digits(number: Number) -> bool:
    with suppress(ArithmeticError):  # an exponent beyond that of any Decimal
        return Decimal(number.text) != Decimal(repr(number))
    return True


def _read_value(text: str, source: str, bare: Expected | None) -> Any:
    """Parse as JSON or else as a string, unless the schema decides: 2024 may be a string, and "yes" a boolean."""
    value = read_json(text, source) if text.lstrip().startswith("{") else parse(text, Number)
    if bare is None or value is None or isinstance(value, dict | list) or bare.fits(value):
        return value
    try:
        return bare.read(text)
    except WrongType:
        return value  # the node names the type that it wants


def _read_document(document: Document, expected: Expected, bare: Expected | None) -> tuple[Any, list[Pair]]:
    if bare is not None and bare.is_bytes and not document.is_json:
        return document.content, []
    text = text_of(document.content, document.source)
    if not text.strip():
        raise Misused(f"{document.source} is empty", "write the value into it, as JSON or plain text")
    if document.is_json:
        return read_json(text, document.source), []
    lines = [line.strip() for line in text.split("\n") if line.strip() and not line.lstrip().startswith("#")]
    pairs = [pair for line in lines if (pair := Pair.of(line))]
    if pairs and len(pairs) == len(lines):
        is_text = bare is not None and bare.allows("string")
        if not is_text or nearest(pairs[0].name.partition(".")[0], expected.fields or ()):
            return {}, pairs
    return _read_value(text.removesuffix("\n"), document.source, bare), []


def _with_pairs(value: Any, pairs: Sequence[Pair], expected: Expected, what: str) -> dict[str, Any]:
    """Set the fields of ``value`` that ``pairs`` name. A name with dots is a path, and a repeated one is an array.
    An object is set before its fields, in whatever order they were given."""
    if not isinstance(value, dict):
        raise Misused(f"{value!r:.80} has no name, but {pairs[0].name!r} has one", "write each argument as NAME=VALUE")
    by_name: dict[str, list[Pair]] = {}
    for pair in pairs:
        by_name.setdefault(pair.name, []).append(pair)
    for name, given in sorted(by_name.items(), key=lambda each: each[0].count(".")):
        place, wanted, path = value, expected, name.split(".", DEPTH_MAX)
        for depth, part in enumerate(path):
            if not wanted.allows("object") or not isinstance(place, dict):
                raise Misused(f"{'.'.join(path[:depth]) or what} has no fields", f"give its value without {part}=")
            if (fields := wanted.fields) is not None and part not in fields:
                raise Misused(*_no_field(".".join(path[:depth]) or what, part, fields))
            wanted = wanted.field(part)
            if depth < len(path) - 1:
                place = place.setdefault(part, {})
        try:
            place[path[-1]] = _read_field(given, wanted)
        except WrongType as wrong:
            raise Misused(f"the field {name!r} of {what} {wrong}", "nothing was sent") from None
    return value


def _as_declared(pair: Pair, expected: Expected) -> Pair:
    """``pair`` with the names of the schema, which has max_pages for max-pages."""
    path = pair.name.split(".", DEPTH_MAX)
    for depth, part in enumerate(path):
        if part not in (fields := expected.fields or ()) and part.replace("-", "_") in fields:
            path[depth] = part.replace("-", "_")
        expected = expected.field(path[depth])
    return replace(pair, name=".".join(path))


def _no_field(what: str, name: str, fields: list[str]) -> Complaint:
    return f"{what} has no field {name!r}", choices(name, fields, "fields")


def _unknown_fields(path: str, value: Any, expected: Expected) -> Iterator[Complaint]:
    """The fields at any depth of ``value`` that its type does not have."""
    if isinstance(value, list) and expected.is_known:
        for at, each in enumerate(value):
            if isinstance(each, dict | list):
                yield from _unknown_fields(f"{path}[{at}]", each, expected.item(at))
    elif isinstance(value, dict) and expected.is_known:
        fields = expected.fields
        for name, each in value.items():
            if fields is not None and name not in fields:
                yield _no_field(path, name, fields)
            elif isinstance(each, dict | list):
                yield from _unknown_fields(f"{path}.{name}", each, expected.field(name))


def _read_field(given: Sequence[Pair], expected: Expected) -> Any:
    if len(given) == 1:
        return _read_pair(given[0], expected, is_item=False)
    if not expected.allows("array"):
        raise WrongType(f"takes one value, and was given {len(given)}")
    return [_read_pair(each, expected.item(at), is_item=True) for at, each in enumerate(given)]


def _read_pair(pair: Pair, expected: Expected, *, is_item: bool) -> Any:
    if isinstance(pair.content, bytes) and expected.is_bytes:
        return pair.content
    text = text_of(pair.content, pair.source) if isinstance(pair.content, bytes) else pair.content
    start = text.lstrip()[:1]
    is_object = start == "{" and (not expected.is_known or expected.allows("object"))
    is_array = start == "[" and expected.is_known and expected.allows("array")
    if pair.is_json or ((is_object or is_array) and not (expected.is_known and expected.allows("string"))):
        return read_json(text, pair.source or f"the value of {pair.name!r}")
    value = expected.read_item(text) if is_item else expected.read(text)
    return expected.formatted(value) if isinstance(value, str) else value


def _is_wrapped(value: dict[str, Any], expected: Expected) -> bool:
    """Whether it is a single model under the name of its parameter, which the schema does not have."""
    if expected.fields is None or expected.is_parameters or [type(each) for each in value.values()] != [dict]:
        return False
    return nearest(next(iter(value)), expected.fields) is None


def _problems(value: dict[str, Any], expected: Expected, what: str) -> Iterator[Complaint]:
    """The unknown fields of ``value`` or, if it has none, the missing ones."""
    if (fields := expected.fields) is None or _is_wrapped(value, expected):
        return
    unknown = [name for name in value if name not in fields]
    for name in unknown:
        yield _no_field(what, name, fields)
    if not unknown and (missing := [name for name in expected.required if name not in value]):
        yield f"{what} needs {', '.join(map(repr, missing))}", f"add {' '.join(f'{name}=…' for name in missing)}"
