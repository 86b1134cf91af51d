"""Converts between the message bodies of a broker and the arguments and values of the mesh."""

import re
from base64 import b64decode
from codecs import BOM_UTF8, lookup
from collections.abc import Iterable, Sequence
from contextlib import suppress
from operator import attrgetter
from typing import Any

import msgspec
from msgspec.structs import replace

from gossamer.crdt.typed.schema_reader import ANY_KIND, PARAMETERS, Schema, is_binary, kinds_of, options_of
from gossamer.mesh.integrations.brokers.broker import Record
from gossamer.mesh.integrations.brokers.errors import Unusable

CONTENT_TYPE = "content-type"
FIELDS = "gossamer-fields"  # a header: the body was made of fields. It lists those that are now Base64
JSON = "application/json"
TEXT = "text/plain; charset=utf-8"
BYTES = "application/octet-stream"

_RAW_KINDS = frozenset(("string", "bytes", "null"))
_FLAGS = {b"true": True, b"false": False, b"1": True, b"0": False}
_INTEGER = re.compile(rb"[+-]?\d+")
_DECIMAL = re.compile(rb"[+-]?(\d{1,99}\.\d*|\.\d+)")
_NOT_JSON = (ValueError, RecursionError)
_CHARSET = re.compile(r';\s*charset\s*=\s*"?([\w.:-]{1,40})', re.IGNORECASE)
_NOT_CHARSETS = ("idna", "punycode", "unicode-escape", "raw-unicode-escape")  # Python's own; some take quadratic time
_headers = attrgetter("headers")
_parse = msgspec.json.Decoder().decode


def encode(value: Any) -> tuple[bytes, str]:
    """The body for a value, and its content type. Bytes inside of JSON become Base64."""
    if isinstance(value, bytes):
        return value, BYTES
    if isinstance(value, str):
        return value.encode(), TEXT
    try:
        return msgspec.json.encode(value), JSON
    except TypeError:
        return msgspec.json.encode(_with_json_keys(value)), JSON


def _with_json_keys(value: Any) -> Any:
    """``value`` with their JSON text in place of the keys that msgspec cannot write: None, booleans and tuples."""
    if isinstance(value, list | tuple):
        return [*map(_with_json_keys, value)]
    if not isinstance(value, dict):
        return value
    converted = {}
    for key, item in value.items():
        name = msgspec.json.encode(key).decode() if isinstance(key, bool | tuple | None) else key
        converted[name] = _with_json_keys(item)
    if len(converted) < len(value):  # a key beside its own text: as pairs, neither is lost
        return _with_json_keys([*value.items()])
    return converted


def as_bytes(body: bytes | dict[bytes, bytes]) -> bytes:
    """A received body as it can be sent again. Fields become a JSON object."""
    if isinstance(body, bytes):
        return body
    return msgspec.json.encode({name.decode(errors="backslashreplace"): _text(raw) for name, raw in body.items()})


def fields_header(body: bytes | dict[bytes, bytes]) -> dict[str, str]:
    """The header with which ``decode`` reads the result of ``as_bytes`` as fields again."""
    if isinstance(body, bytes):
        return {}
    binary = [name.decode(errors="backslashreplace") for name, raw in body.items() if isinstance(_text(raw), bytes)]
    return {FIELDS: msgspec.json.encode(binary).decode()}


class Shape:
    """The argument types of a function, according to its JSON schema. An empty schema allows everything.

    ``kinds`` has the JSON types, with "bytes" as one more.
    """

    def __init__(self, parts: Iterable[tuple[Any, Any]]) -> None:
        """``parts``: the schemas of which a value must fit one, each with the schema that it is a part of."""
        self._options = [(option, root) for part, root in parts for option in options_of(part, root) or [{}]]
        self._options = self._options or [({}, {})]
        self.kinds = frozenset(kind for each, _ in self._options for kind in _kinds(each))
        self._parts: dict[str, list[tuple[Any, Any]]] = {}
        self._fields: dict[str, Shape] = {}
        for each, root in self._options:
            if isinstance(properties := each.get("properties"), dict):
                for name, part in properties.items():
                    self._parts.setdefault(name, []).append((part, root))
        self._is_parameters = all(each.get("title") == PARAMETERS for each, _ in self._options)

    @classmethod
    def of(cls, schemas: Iterable[Any]) -> Shape:
        """The arguments of any of these versions of a function."""
        return cls((each, each) for each in schemas)

    def field(self, name: str) -> Shape:
        """Return the shape of one field of an object."""
        if name not in self._fields and name in self._parts:
            self._fields[name] = Shape(self._parts[name])
        return self._fields.get(name, ANYTHING)

    def only_parameter(self) -> Shape | None:
        """The parameter that gets a value which is not an object."""
        return self.field(*self._parts) if self._is_parameters and len(self._parts) == 1 else None

    def object_parameter(self) -> str | None:
        """The name of the only parameter, if it takes nothing but an object, as a ``dict`` does."""
        only = self.only_parameter()
        return next(iter(self._parts)) if only is not None and only.kinds - {"null"} == {"object"} else None

    def null_arguments(self, *, is_empty: bool) -> dict[str, None] | None:
        """The arguments for a body that is empty or ``null``. Raises ``Unusable``.

        The only parameter gets None if it takes that. An empty body leaves it its default.
        """
        only = self.only_parameter()
        required = [*filter(self._is_required, self._parts)]
        if only is not None and "null" in only.kinds and (required or not is_empty):
            return dict.fromkeys(self._parts)
        if required:
            raise Unusable(f"the body is {'empty' if is_empty else 'null'}, and the function needs {required!r:.200}")
        return None

    def _is_required(self, name: str) -> bool:
        return all(isinstance(it := each.get("required"), list) and name in it for each, _ in self._options)

    def item(self) -> Shape:
        """Return the shape of the items of the only parameter, which is a list."""
        lists = (self.only_parameter() or ANYTHING)._options
        return Shape((each.get("items"), root) for each, root in lists if "array" in _kinds(each))

    def check(self, arguments: Any) -> None:
        """Raise ``Unusable`` if the function will certainly refuse these arguments. It may still refuse others."""
        only = self.only_parameter()
        if arguments is None or isinstance(arguments, dict):
            if self._is_parameters and not (only and "object" in only.kinds):
                for name in sorted(self._parts.keys() - (arguments or ())):
                    if self._is_required(name):
                        raise Unusable(f"the message body lacks the field {name!r}")
                unknown = [name for name in arguments or () if name not in self._parts]
                if unknown and all(each.get("additionalProperties") is False for each, _ in self._options):
                    raise Unusable(f"the body has the field {unknown[0]!r:.80}, which the function does not take")
        elif only is None and self.kinds == {"object"}:
            if not self._is_parameters or all(len(each.get("properties") or ()) != 1 for each, _ in self._options):
                names = f"{[*self._parts]!r:.200}"
                raise Unusable(f"the body is not a JSON object, and the function takes named arguments: {names}")
        elif only is not None and isinstance(arguments, str | bytes) and not only.kinds & {"string", "bytes"}:
            raise Unusable("the message body is not JSON, and the function takes neither text nor bytes")


def _kinds(option: Schema) -> frozenset[str]:
    return frozenset(("bytes",)) if is_binary(option) else kinds_of(option) or ANY_KIND


ANYTHING = Shape(())


def decode(records: Sequence[Record], shape: Shape) -> list[Any]:
    """The value of each record, for the function with this ``shape``. Raises ``Unusable``."""
    only = shape.only_parameter()
    if any(map(_headers, records)):
        records = [_restore_fields(each) if FIELDS in each.headers else each for each in records]
    if (only or shape).kinds <= _RAW_KINDS:
        return [_raw_body(each, shape, only) for each in records]
    if name := shape.object_parameter():
        values = [_for_object_parameter(each, shape, name) for each in records]
    else:
        values = _values(records, shape)
    if None not in values:
        return values
    return [
        shape.null_arguments(is_empty=not record.body) if value is None else value
        for record, value in zip(records, values, strict=True)
    ]


def _values(records: Sequence[Record], shape: Shape) -> list[Any]:
    if not any(map(_headers, records)):
        try:
            return [_parse(each.body) for each in records]  # type: ignore[arg-type]
        except (*_NOT_JSON, TypeError):
            pass  # not all of them are JSON
    return [
        _of_bytes(each.body, each.headers.get(CONTENT_TYPE, ""))
        if isinstance(each.body, bytes)
        else _of_fields(each.body, shape)
        for each in records
    ]


def _for_object_parameter(record: Record, shape: Shape, name: str) -> Any:
    """The whole object goes to the parameter ``name``, unless it has only that field."""
    if not isinstance(record.body, bytes) and record.body.keys() != {name.encode()}:
        shape = shape.field(name)
    (value,) = _values((record,), shape)
    return {name: value} if isinstance(value, dict) and value.keys() != {name} else value


def _restore_fields(letter: Record) -> Record:
    """Convert a dead letter back to its original fields. One that was edited into other JSON stays as it is."""
    try:
        binary = msgspec.json.decode(letter.headers[FIELDS], type=set[str])
        texts = msgspec.json.decode(as_bytes(letter.body), type=dict[str, str])
        fields = {name.encode(): b64decode(text) if name in binary else text.encode() for name, text in texts.items()}
    except _NOT_JSON:
        return letter
    return replace(letter, body=fields)


def _as_utf8(raw: bytes, content_type: str) -> bytes:
    """Text in the charset that its content type names, as UTF-8 without a byte order mark. Raises ``Unusable``."""
    if named := _CHARSET.search(content_type):
        try:
            if lookup(named[1]).name in _NOT_CHARSETS:
                raise LookupError("unsupported charset")
            raw = raw.decode(named[1]).encode()
        except (LookupError, ValueError) as wrong:
            raise Unusable(f"the message body cannot be read as {named[1]}: {wrong}") from None
    return raw.removeprefix(BOM_UTF8)


def _raw_body(record: Record, shape: Shape, only: Shape | None) -> Any:
    """Decode a body for a function of only text or bytes. An object that names its parameter is still unpacked."""
    body = record.body
    if isinstance(body, bytes) and "bytes" not in (only or shape).kinds:
        body = _as_utf8(body, record.headers.get(CONTENT_TYPE, ""))
    if only is not None:
        with suppress(*_NOT_JSON):
            named = _json(body) if isinstance(body, bytes) else _of_fields(body, shape)
            if isinstance(named, dict) and any(shape.field(each) is only for each in named):
                return named
    return _plain(as_bytes(body), only or shape)


def _of_bytes(raw: bytes, content_type: str) -> Any:
    kind = content_type.partition(";")[0].strip().lower()
    try:
        if kind.endswith(("/json", "+json")):
            return _parse(_as_utf8(raw, content_type)) if raw else None
        if kind.startswith("text/"):
            return _as_utf8(raw, content_type).decode()
    except _NOT_JSON as wrong:
        raise Unusable(f"the message body is not valid {kind[:80]}: {wrong}") from None
    try:
        return raw if kind else _json(raw)
    except _NOT_JSON:
        return _text(raw) if raw else None


def _of_fields(fields: dict[bytes, bytes], shape: Shape) -> dict[str, Any]:
    """Decode named fields. Each stays a string, unless its parameter accepts no string."""
    value = {}
    for key, raw in fields.items():
        try:
            name = key.decode()
        except UnicodeDecodeError:
            raise Unusable("a field name in the message is not UTF-8") from None
        wanted = shape.field(name)
        if "string" in wanted.kinds or "bytes" in wanted.kinds:
            value[name] = _plain(raw, wanted)
            continue
        try:
            value[name] = _of_field(raw, wanted)
        except _NOT_JSON:
            raise Unusable(f"the message field {name!r:.80} is not JSON, and its parameter accepts no string") from None
    return value


def _of_field(raw: bytes, shape: Shape) -> Any:
    """JSON, or a flag or number as programs write it into a text. Raises one of ``_NOT_JSON``."""
    if shape.kinds - {"null"} == {"boolean"} and (flag := _FLAGS.get(raw.lower())) is not None:
        return flag
    try:
        return _json(raw)
    except _NOT_JSON:
        if shape.kinds & {"integer", "number"} and _INTEGER.fullmatch(raw):
            return int(raw)
        if "number" in shape.kinds and _DECIMAL.fullmatch(raw):
            return float(raw)
        raise


def _json(raw: bytes) -> Any:
    return _parse(raw.removeprefix(BOM_UTF8))


def _plain(raw: bytes, shape: Shape) -> str | bytes:
    return raw if "bytes" in shape.kinds else _text(raw)


def _text(raw: bytes) -> str | bytes:
    try:
        return raw.decode()
    except UnicodeDecodeError:
        return raw
