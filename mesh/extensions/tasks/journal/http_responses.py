"""Records the status, the headers and the body of an HTTP response in an error, since handlers decide by them."""

import sys
import zlib
from typing import Any

import msgspec

RESPONSES = {("httpx", "Response"), ("httpx2", "Response"), ("requests.models", "Response")}
ERRORS = (("aiohttp", "ClientResponseError", "multidict"), ("urllib.error", "HTTPError", "http.client"))


class Response(msgspec.Struct, array_like=True):
    """A recorded response. ``body`` is compressed, or None if unread or too large: a part could mislead a replay."""

    library: str
    headers: list[tuple[str, str]]
    body: bytes | None = None
    request: tuple[str, str] | None = None  # of httpx: the method and the URL


def describe_response(response: Any, message: str, bytes_max: int) -> Response | None:
    """Return the record of a response of httpx or requests, or None for any other object."""
    names = ((cls.__module__, cls.__name__) for cls in type(response).__mro__)
    library = next((name[0] for name in names if name in RESPONSES), None)
    if library is None:
        return None
    record = Response(library, _pairs(response.headers))
    # The public attribute would read a stream.
    content = vars(response).get("_content")
    if isinstance(content, bytes) and len(body := zlib.compress(content)) <= bytes_max:
        record.body = body
    request = vars(response).get("_request")
    # A URL may contain a token. What the message quotes is stored anyway.
    if request is not None and str(request.url) in message:
        record.request = (request.method, str(request.url))
    return record


def describe_headers(error: Any) -> Response | None:
    """Return the headers in an error of aiohttp or urllib, which has the status itself, and no body."""
    for module, name, library in ERRORS:
        is_of_library = isinstance(error, getattr(sys.modules.get(module), name, ()))
        if is_of_library and error.headers is not None:
            return Response(library, _pairs(error.headers))
    return None


def _pairs(headers: Any) -> list[tuple[str, str]]:
    items = headers.multi_items() if hasattr(headers, "multi_items") else headers.items()
    return [(str(name), value) for name, value in items if name.lower() != "set-cookie"]


def rebuild_response(record: Response, attributes: dict[str, Any]) -> Any:
    """Return an object of the library with these recorded ``attributes``. Raises if the library is not imported."""
    library = sys.modules[record.library]
    body = None if record.body is None else zlib.decompress(record.body)
    if record.library == "multidict":
        return library.CIMultiDictProxy(library.CIMultiDict(record.headers))
    if record.library == "http.client":
        message = library.HTTPMessage()
        for name, value in record.headers:
            message[name] = value
        return message
    if record.library == "requests.models":
        response = library.Response()
        vars(response).update(attributes, _content=False if body is None else body, _content_consumed=True)
        response.headers = library.CaseInsensitiveDict(record.headers)
        return response
    request = record.request and library.Request(*record.request)
    unread = library.ByteStream(b"") if body is None else None
    response = library.Response(attributes["status_code"], content=body, stream=unread, request=request)
    # They are set last, or the body would be decoded a second time.
    response.headers = library.Headers(record.headers)
    return response
