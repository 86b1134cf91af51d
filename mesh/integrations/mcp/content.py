"""Converts values of the mesh to MCP content, and back."""

import base64
import json
import re
from contextlib import suppress
from typing import Any

import mcp_types as types
import msgspec
from jsonschema import Draft202012Validator
from jsonschema.validators import validator_for
from referencing import Registry

from gossamer.crdt.typed.schema_reader import Schema, field_options, items_of, kind_of, options_of, rewritten, takes
from gossamer.mesh.extensions.http.numbers import with_integers
from gossamer.mesh.integrations.gateway.backends.base import describe
from gossamer.mesh.integrations.gateway.base.schemas import as_field, for_clients, is_part
from gossamer.mesh.integrations.gateway.base.unknown_fields import closed, refuse_unknown_fields
from gossamer.mesh.integrations.gateway.base.values import DECLARED, is_file, parts_in, to_json, to_parts
from gossamer.mesh.messaging.content.part import Part

# A tool takes and returns an object, so any other value is wrapped in such a field.
ERROR_DATA = "gossamer.error"  # in the ``_meta`` of an error result
WRAPPED = "result"
ARGUMENT = "value"
URI = "mcp.uri"  # in the metadata of a part: the address of an embedded resource
HINTS = ("read_only", "destructive", "open_world")  # hints of a tool, as in ``Capability.hints``
MESSAGE_CHARS_MAX = 1000  # length of the text in a progress notification


def input_schema(arguments: Schema, *, is_imported: bool = False) -> dict[str, Any]:
    """Convert the schema of a function's arguments to that of a tool's."""
    schema = for_clients(arguments)
    schema = {"type": "object", **schema} if _has_names(arguments) else as_field(ARGUMENT, schema)
    return schema if is_imported else closed(rewritten(schema, _with_encoding))


def check_fields(given: dict[str, Any], arguments: Schema) -> None:
    """Raise ``NoParameter`` if the arguments of a tool have a field that a function with this schema lacks."""
    refuse_unknown_fields(given, arguments if _has_names(arguments) else as_field(ARGUMENT, arguments))


def _with_encoding(schema: dict[str, Any]) -> dict[str, Any]:
    """Ask for the bytes of a pydantic model in base64, like all others."""
    return schema | {"contentEncoding": "base64"} if schema.get("format") == "binary" else schema


def from_arguments(given: dict[str, Any], arguments: Schema, *, is_imported: bool = False) -> Any:
    """Convert the arguments of a tool to those of a function with this schema."""
    value = given if _has_names(arguments) else given.get(ARGUMENT)
    value = with_integers(value, arguments, has_base64=not is_imported)
    return _with_files(value, options_of(arguments, arguments), arguments)


def with_parsed_json(given: dict[str, Any], root: Schema) -> dict[str, Any]:
    """Read each list or object that was sent as JSON text, as some clients do, unless its parameter takes text."""
    whole = options_of(root, root)
    parsed = dict(given)
    for name, text in given.items():
        options = field_options(whole, name, root) if _has_names(root) else whole
        if isinstance(text, str) and not any(takes(option, "string", root) for option in options):
            with suppress(msgspec.DecodeError, UnicodeError, RecursionError):  # the function refuses such a text
                value = msgspec.json.decode(text)
                if isinstance(value, list | dict) and any(takes(option, kind_of(value), root) for option in options):
                    parsed[name] = value
    return parsed


def _with_files(value: Any, options: list[Schema], root: Schema) -> Any:
    """Decode the files in ``value``, so that they count with their own size. The function refuses what is invalid."""
    options = [each for each in options if each.get("type") in ("array", "object")]
    if len(options) != 1:
        return value
    (schema,) = options
    if isinstance(value, list) and "prefixItems" not in schema:
        items = items_of(schema, root)
        return [_with_files(each, items, root) for each in value]
    if not isinstance(value, dict):
        return value
    if is_part(schema):
        with suppress(KeyError, TypeError, ValueError):
            return value | {"raw": base64.b64decode(value["raw"], validate=True)}
        return value
    fields = schema.get("properties", {})
    other = schema.get("additionalProperties")
    return {key: _with_files(each, options_of(fields.get(key, other), root), root) for key, each in value.items()}


def _has_names(arguments: Schema) -> bool:
    return bool(arguments.get("type", "object") == "object")


def output_schema(result: Schema, streams: bool) -> dict[str, Any] | None:
    """Convert the schema of a capability's result to that of a tool's result.

    Returns None if the result has no schema, or may consist of parts, which need only the content.
    """
    if not result or any(map(is_part, (*options_of(result, result), *items_of(result, result)))):
        return None
    schema = for_clients(result, is_result=True)
    return as_field(WRAPPED, schema, is_list=streams) if _is_wrapped(result, streams) else schema


def _is_wrapped(result: Schema, streams: bool) -> bool:
    return streams or result.get("type") != "object"


def to_result(value: Any, result: Schema, streams: bool = False) -> types.CallToolResult:
    """Convert a return value to a tool's result: content for a model, and also data if it has a schema.

    ``result`` is the schema of the value, or of each item of a stream. Clients refuse data that does not fit the
    tool's schema, so such a result is marked as an error, and keeps its content.
    """
    if streams and any(map(parts_in, value)):
        content = [block for each in value for block in to_contents(each)]
    else:
        content = to_contents(value)
    if (schema := output_schema(result, streams)) is None:
        return types.CallToolResult(content=content)
    parts = [] if streams else parts_in(value)
    data = to_json(parts[-1].data if parts and DECLARED in parts[-1].metadata else value)
    structured = {WRAPPED: data} if _is_wrapped(result, streams) else data
    misfit = _misfit(structured, schema)
    if misfit is not None and not streams and isinstance(data, dict) and WRAPPED in data:
        # An imported tool has returned further fields beside the one that it declares, so it was not unwrapped.
        structured = data if _is_wrapped(result, streams) else data[WRAPPED]
        misfit = _misfit(structured, schema) and misfit
    if misfit is not None:
        why = f"The function has run, but its result does not have the type that it declares: {misfit}. It returned:"
        return types.CallToolResult(content=[types.TextContent(text=why), *content], is_error=True)
    return types.CallToolResult(content=content, structured_content=structured)


def to_task_result(value: Any, result: Schema) -> types.CallToolResult:
    """Convert the result of a task. Its tool has no output schema, since a call may return a question instead.

    So wrapped data is marked in the metadata. A text or None is only content, since a client that ignores the
    mark would return the wrapper in its place.
    """
    content = to_contents(value)
    if value is None or isinstance(value, str) or parts_in(value) or output_schema(result, False) is None:
        return types.CallToolResult(content=content)
    if isinstance(data := to_json(value), dict) and not _is_wrapped(result, False):
        return types.CallToolResult(content=content, structured_content=data)
    return types.CallToolResult(content=content, structured_content={WRAPPED: data}, _meta={DECLARED: WRAPPED})


def _misfit(value: Any, schema: Schema) -> str | None:
    with suppress(Exception):  # an imported server may have any schema; if it cannot be read, the client decides
        validator = validator_for(schema, Draft202012Validator)(schema, registry=Registry())  # which fetches nothing
        for error in validator.iter_errors(value):
            return f"{error.message:.200} at {error.json_path:.200}"
    return None


def to_contents(value: Any) -> list[Any]:
    return [*map(to_content, to_parts(value))]


def as_text(value: Any, *, quote: bool = False) -> str:
    """A text itself, unless ``quote`` is true, and any other value as JSON."""
    data = to_json(value)
    return data if isinstance(data, str) and not quote else json.dumps(data, ensure_ascii=False)


def as_progress(value: Any) -> str:
    """An item of a stream or an emitted value as the text of a progress report. Of a file, that is its name."""
    return "\n".join(map(_label, to_parts(value)))[:MESSAGE_CHARS_MAX]


def _label(part: Part) -> str:
    if is_file(part):
        return part.filename or part.url or part.media_type or "a file"
    return as_text(part.data) if part.text is None else part.text


def failure(text: str, data: dict[str, str] | None = None) -> types.CallToolResult:
    """A result that is marked as an error, which the model can read. ``data`` is for programs."""
    meta = None if data is None else {ERROR_DATA: data}
    return types.CallToolResult(content=[types.TextContent(text=text)], is_error=True, _meta=meta)


def reason(failed: Exception) -> str:
    """The text of an error, with the remedy that errors of commands keep apart."""
    text = str(failed) or type(failed).__name__
    remedy = getattr(failed, "remedy", "")
    return text if remedy in text else f"{text}; {remedy}"


def error_name(failed: Exception) -> str:
    """The name of an error's class, also if the control socket has reported it."""
    return str(getattr(failed, "kind", type(failed).__name__))


def to_content(part: Part) -> Any:
    kind, _, _ = part.media_type.partition("/")
    uri = str(part.metadata.get(URI, "")) or (part.filename and f"attachment:{part.filename}")
    if part.text is not None and uri:
        text = types.TextResourceContents(uri=uri, text=part.text, mime_type=part.media_type or None)
        return types.EmbeddedResource(resource=text)
    if part.text is not None:
        return types.TextContent(text=part.text)
    if part.raw is not None:
        data = base64.b64encode(part.raw).decode()
        if kind == "image":
            return types.ImageContent(data=data, mime_type=part.media_type)
        if kind == "audio":
            return types.AudioContent(data=data, mime_type=part.media_type)
        held = types.BlobResourceContents(uri=uri or "attachment:file", blob=data, mime_type=part.media_type or None)
        return types.EmbeddedResource(resource=held)
    if part.url is not None:
        name = part.filename or part.url
        about = {key: str(each) for key in ("title", "description") if (each := part.metadata.get(f"mcp.{key}"))}
        return types.ResourceLink(uri=part.url, name=name, mime_type=part.media_type or None).model_copy(update=about)
    return types.TextContent(text=as_text(part.data))


def from_content(content: Any) -> Part:
    match content:
        case types.TextContent(text=text):
            return Part(text=text)
        case types.ImageContent(data=data, mime_type=kind) | types.AudioContent(data=data, mime_type=kind):
            return Part(raw=_decoded(data), media_type=kind)
        case types.ResourceLink(uri=uri, name=name, mime_type=kind):
            about = {f"mcp.{key}": each for key in ("title", "description") if (each := getattr(content, key))}
            return Part(url=str(uri), media_type=kind or "", filename="" if name == str(uri) else name, metadata=about)
        case types.EmbeddedResource(resource=types.TextResourceContents(text=text, uri=uri, mime_type=kind)):
            return Part(text=text, media_type=kind or "", **_address(str(uri)))
        case types.EmbeddedResource(resource=types.BlobResourceContents(blob=data, uri=uri, mime_type=kind)):
            return Part(raw=_decoded(data), media_type=kind or "", **_address(str(uri)))
        case other:
            return Part(data=other.model_dump(mode="json", by_alias=True, exclude_none=True))


def _decoded(text: str) -> bytes:
    """Read base64 in either alphabet, with or without padding and line breaks, or a ``data:`` URI that has it."""
    digits = "".join(re.sub(r"^data:[^,]*;base64,", "", text).split()).rstrip("=")
    standard = digits.replace("-", "+").replace("_", "/")
    try:
        return base64.b64decode(standard + "=" * (-len(standard) % 4), validate=True)
    except ValueError:
        raise ValueError(f"the tool has run, but has sent a file that is not base64: {text!r:.80}") from None


def _address(uri: str) -> dict[str, Any]:
    return {"filename": uri.removeprefix("attachment:")} if uri.startswith("attachment:") else {"metadata": {URI: uri}}


def is_wrapper(schema: Schema) -> bool:
    """Whether this schema of a tool's result has only the field in which other values than objects are wrapped."""
    return isinstance(fields := schema.get("properties"), dict) and {*fields} == {WRAPPED}


def check_result(result: types.CallToolResult, schema: Schema | None) -> None:
    """Raise ``ValueError`` if a tool's result does not fit its schema.

    The SDK would also refuse each result of a schema that Python cannot read, such as one with a JavaScript pattern.
    """
    if schema is not None:
        has_data = "structured_content" in result.model_fields_set
        if misfit := _misfit(result.structured_content, schema) if has_data else "the result has no structured content":
            why = f"the tool has run, but its result does not fit its output schema: {misfit}"
            raise ValueError(f"{why}. It returned: {_whole(result):.1000}")


def from_result(result: types.CallToolResult, schema: dict[str, Any] | None) -> Any:
    """Convert a tool's result to a value: its data or its text if that is all, else its parts, with the data last.

    Callers rely on a declared schema, so text alone does not turn such data into parts; see ``remarks``.
    """
    parts = [from_content(each) for each in result.content]
    has_files = not all(isinstance(each, types.TextContent) for each in result.content)
    data = result.structured_content
    has_more = has_files or (schema is None and data is not None and bool(_own_texts(result)))
    if data is None or (data == {} and schema is None and has_more):
        is_text = not has_files or (len(parts) == 1 and parts[0].text is not None)
        return "\n".join(each.text or "" for each in parts) if is_text else parts
    if (
        (is_wrapper(schema or {}) or DECLARED in (result.meta or {}))
        and isinstance(data, dict)
        and {*data} == {WRAPPED}
    ):
        data = data[WRAPPED]
    if not has_more:
        return data
    return parts if data is None else [*parts, Part(data=data, metadata={DECLARED: True})]


def remarks(result: types.CallToolResult, value: Any) -> str:
    """The text of a result that is not in ``value``, which ``from_result`` has returned for it."""
    has_parts = isinstance(value, list) and any(isinstance(each, Part) for each in value)
    if result.structured_content is None or has_parts:
        return ""
    return "" if result.structured_content == {} and isinstance(value, str) else "\n".join(_own_texts(result))


def from_error(result: types.CallToolResult) -> str:
    """The whole of a result that is marked as an error, as text."""
    return _whole(result) or "the tool has failed, and gives no reason"


def _whole(result: types.CallToolResult) -> str:
    parts = [from_content(each) for each in result.content]
    data = result.structured_content
    if data not in (None, {}) and _canonical(json.dumps(data)) not in {_canonical(each.text or "") for each in parts}:
        parts.append(Part(data=data))
    return describe(parts)


def _own_texts(result: types.CallToolResult) -> list[str]:
    """The texts that are no copy of the data, of one of its fields, or of an item of those. Servers send all three."""
    data = result.structured_content
    values = [data, *(data.values() if isinstance(data, dict) else ())]
    values += [item for each in values if isinstance(each, list) for item in each]
    texts = [each.text for each in result.content if isinstance(each, types.TextContent) and each.text.strip()]
    left = {text: _canonical(text) for text in texts}
    copies: set[str] = set()
    for value in values:
        if copies.issuperset(left.values()):
            break
        copies |= {_canonical(json.dumps(value)), _canonical(value) if isinstance(value, str) else ""}
    return [text for text in texts if left[text] not in copies]


def _canonical(text: str) -> str:
    """One spelling for all JSON texts of the same value. Any other text stays."""
    try:
        return json.dumps(json.loads(text, parse_int=float), sort_keys=True)
    except ValueError, RecursionError:
        return text.strip()
