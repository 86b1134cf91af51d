"""Workarounds for cases in which ``a2a-sdk`` silently changes a request, or deviates from A2A 0.3.

The SDK skips characters that are not base64, states that it does not know, and query parameters in snake case. And it
sets ``final`` only when a task has ended, although a stream also ends at a question.
"""

import base64
import json
import re
from collections.abc import AsyncGenerator, Iterator
from contextlib import aclosing, suppress
from typing import Any
from urllib.parse import parse_qsl, urlencode

from a2a.types import TaskState
from a2a.utils.errors import InvalidParamsError

BODY = "gossamer.a2a_body"  # the key of the decoded JSON in a request's scope
STANDARD = re.compile(r"[A-Za-z0-9+/\s]*+[=\s]*+", re.ASCII)  # the base64 that the SDK reads for A2A 0.3
EITHER = re.compile(r"[A-Za-z0-9+/_\s-]*+[=\s]*+", re.ASCII)  # protobuf also reads the URL-safe alphabet


async def prepare(request: Any) -> None:
    """Read the body for ``check_request``, and rename a parameter such as ``context_id`` to ``contextId``."""
    if await request.body():
        with suppress(ValueError, RecursionError):  # the SDK reports that
            request.scope[BODY] = await request.json()
    if query := request.scope["query_string"]:
        pairs = parse_qsl(query.decode("latin-1"), keep_blank_values=True, encoding="latin-1")
        renamed = [(re.sub("_([a-z])", lambda found: found[1].upper(), key), value) for key, value in pairs]
        request.scope["query_string"] = urlencode(renamed, encoding="latin-1").encode()


def check_request(request: Any) -> None:
    """Raise ``InvalidParamsError`` if the SDK would misread this HTTP request."""
    body = request.scope.get(BODY)
    match body:
        case {"method": "ListTasks", "params": {"status": str(state)}}:
            _check_state(state)
        case {"jsonrpc": _, "params": params}:
            check_files(params)
        case None if request.scope["path"].endswith("/tasks"):
            _check_state(request.query_params.get("status", ""))
        case _:
            check_files(body)


def _check_state(state: str) -> None:
    if state and not state.isdecimal() and state not in (states := TaskState.keys()):
        raise InvalidParamsError(f"there is no status {state!r:.80}; use one of {', '.join(states[1:])}")


def check_files(params: Any) -> None:
    """Raise ``InvalidParamsError`` unless each file in the JSON of a request with a message is base64."""
    for part in _parts_in(params):
        match part:
            case {"raw": str(text)}:
                _check_base64(text, EITHER)
            case {"file": {"bytes": str(text)}}:
                _check_base64(text, STANDARD)
            case {"file": {"fileWithBytes": str(text)} | {"file_with_bytes": str(text)}}:
                _check_base64(text, EITHER)
                with suppress(ValueError):  # the SDK reports that
                    check_legacy_bytes(base64.urlsafe_b64decode(text + "=="))


def check_legacy_bytes(content: bytes) -> None:
    """In the protobuf of A2A 0.3, the SDK takes the bytes of a file to be base64 themselves."""
    _check_base64(content.decode("latin-1"), STANDARD, "the content of file_with_bytes")


def _parts_in(params: Any) -> Iterator[Any]:
    match params:
        case {"message": dict(message)} | {"request": dict(message)}:
            for name in ("parts", "content"):
                if isinstance(parts := message.get(name), list):
                    yield from parts


def _check_base64(text: str, pattern: re.Pattern[str], what: str = "a file") -> None:
    if not pattern.fullmatch(text):
        raise InvalidParamsError(
            f"{what} is not plain base64: {text[:40]!r}. Encode it in one piece, with the standard alphabet "
            "(+ and /), and without a prefix such as 'data:'"
        )


def is_legacy_message_stream(request: Any) -> bool:
    """Whether a client of A2A 0.3 has sent a message and gets a stream. A subscription does not end at a question."""
    match request.scope.get(BODY):
        case {"method": "message/stream"}:
            return True
    return bool(request.scope["path"].endswith("/v1/message:stream"))


async def with_final(events: Any) -> AsyncGenerator[Any]:
    """Mark the question in such a stream as its last event. JSON-RPC has its JSON under "data"."""
    async with aclosing(events):
        async for each in events:
            match event := json.loads(each["data"] if isinstance(each, dict) else each):
                case {"result": {"kind": "status-update", "status": {"state": "input-required"}} as update}:
                    update["final"] = True
                case {"statusUpdate": {"status": {"state": "TASK_STATE_INPUT_REQUIRED"}} as update}:
                    update["final"] = True
                case _:
                    yield each
                    continue
            yield json.dumps(event)
