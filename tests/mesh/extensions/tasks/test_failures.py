"""A recorded exception is raised again so that the same ``except`` clause matches."""

from __future__ import annotations

import asyncio
import builtins
import errno
import gc
import io
import json
import ssl
import subprocess
import sys
from contextlib import suppress
from dataclasses import dataclass
from datetime import date
from decimal import Decimal
from http import HTTPStatus
from http.client import HTTPMessage
from pathlib import Path
from random import Random
from typing import Any
from urllib.error import HTTPError

import aiohttp
import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st
from multidict import CIMultiDict, CIMultiDictProxy
from yarl import URL

from gossamer import Fatal, NodeId, RequestTimeout, TaskFailed, Uncertain
from gossamer.mesh.base.error_texts import leaves
from gossamer.mesh.extensions.tasks.journal.failures import (
    FAILURE_BYTES_MAX,
    TEXT_CHARS_MAX,
    Failure,
    chain,
    describe,
    rebuild,
)


class Declined(Fatal):
    def __init__(self, card: str, *, code: int) -> None:
        super().__init__(f"the card {card} was declined")
        self.card, self.code = card, code


class Slotted(Exception):
    __slots__ = ("code", "hint")

    def __init__(self, code: int) -> None:
        self.code, self.hint = code, None

    def __str__(self) -> str:
        return f"{self.code} {self.hint}"


@dataclass(frozen=True)
class Frozen(Exception):
    code: int


class Picky(OSError):
    def __new__(cls, one: int, other: int, third: int) -> Picky:
        return super().__new__(cls)

    def __init__(self, one: int, other: int, third: int) -> None:
        super().__init__(errno.EIO, f"{one} {other} {third}")


class Batch(ExceptionGroup):
    pass


class Unprintable(Exception):
    def __str__(self) -> str:
        raise KeyError("no")


def again(error: BaseException) -> Any:
    raw = msgspec.msgpack.encode(failure := describe(error))
    assert len(raw) <= FAILURE_BYTES_MAX and len(failure.text) <= TEXT_CHARS_MAX
    return rebuild(msgspec.msgpack.decode(raw, type=Failure))


def raised(work) -> BaseException:
    with pytest.raises(Exception) as caught:
        work()
    return caught.value


@pytest.mark.parametrize(
    "error, names",
    [
        (Exception(), ""),
        (ValueError("card declined"), ""),
        (ValueError("\udcff", 2**70, {1, 2}, {(1, None): [b"a"]}, date(2026, 1, 1), Decimal(1), HTTPStatus.OK), ""),
        (KeyError((1, "a")), ""),
        (TimeoutError(), "errno"),
        (OSError(errno.ENOENT, "No such file", Path("a"), None, "b"), "errno strerror filename filename2"),
        (OSError(errno.EIO, "I/O"), "errno filename"),
        (ssl.SSLError(1, "bad record"), "errno"),
        (raised(b"\xff".decode), "encoding object start end reason"),
        (raised(lambda: json.loads("{")), "msg doc pos lineno colno"),
        (raised(lambda: compile("a b", "file", "exec")), "msg filename lineno offset"),
        (raised(lambda: msgspec.convert(1, str)), ""),
        (raised(lambda: None.missing), "name"),
        (ModuleNotFoundError("no module", name="x"), "name msg"),
        (subprocess.CalledProcessError(2, ["ls", Path("a")], b"out", b"err"), "returncode cmd stdout stderr"),
        (Declined("4242", code=51), "card code"),
        (Slotted(3), "code hint"),
        (Frozen(3), "code"),
        (Picky(1, 2, 3), "errno"),
        (Uncertain("pay"), "step"),
        (TaskFailed("t", "pay", "failed", "no"), "task state error"),
        (RequestTimeout(NodeId(bytes(32)), "ping", 1.5), "node request timeout_s"),
    ],
    ids=lambda each: type(each).__name__,
)
def test_an_error_comes_back_as_itself(error: Exception, names: str) -> None:
    found = again(error)
    assert (type(found), str(found), found.args) == (type(error), str(error), error.args)
    for name in names.split():
        assert repr(getattr(found, name)) == repr(getattr(error, name))
    assert describe(found).text == describe(error).text


BUILT_IN = [each for each in vars(builtins).values() if isinstance(each, type) and issubclass(each, Exception)]
CLASSES = [each for each in BUILT_IN if not issubclass(each, ExceptionGroup | UnicodeError | SyntaxError | OSError)]
texts = st.text(st.characters(), max_size=10)
scalars = st.none() | st.booleans() | st.integers() | st.floats(allow_nan=False) | texts | st.binary(max_size=10)
values = st.recursive(
    scalars, lambda inner: st.lists(inner) | st.tuples(inner) | st.dictionaries(scalars, inner), max_leaves=5
)
large = st.builds(lambda each, times: each * times, texts | st.lists(values, max_size=2), st.integers(0, 20_000))


@given(st.sampled_from(CLASSES), st.lists(values, max_size=3), values)
def test_arguments_and_attributes_come_back(cls: type[Exception], args: list[Any], attribute: Any) -> None:
    error = cls(*args)
    error.detail = attribute
    found = again(error)
    assert (type(found), str(found), found.args, found.detail) == (cls, str(error), error.args, attribute)


errors = st.recursive(
    st.builds(lambda cls, arg: cls(arg), st.sampled_from(CLASSES), values | large),
    lambda inner: st.builds(
        lambda text, members, times: ExceptionGroup(text, members * times),
        texts,
        st.lists(inner, min_size=1, max_size=4),
        st.sampled_from([1, 1, 12]),
    ),
    max_leaves=6,
)


@pytest.mark.slow
@given(errors)
def test_an_error_of_any_size_matches_the_same_clauses(error: Exception) -> None:
    found = again(error)
    assert isinstance(found, type(error))
    assert {type(each).__name__ for each in leaves(found)} == {type(each).__name__ for each in leaves(error)}


@pytest.mark.slow
@given(st.text(), st.binary() | values.map(repr).map(str.encode))
def test_any_record_gives_an_exception(text: str, details: bytes) -> None:
    assert isinstance(rebuild(Failure(text, details)), Exception)


def test_a_record_of_text_alone_is_rebuilt() -> None:
    found = rebuild(Failure("ValueError: card declined"))
    assert type(found) is ValueError and str(found) == "card declined"


def test_groups_keep_their_shape_and_name_their_errors() -> None:
    error = Batch("outer", [KeyError("a"), ExceptionGroup("inner", [Declined("4242", code=51)])])
    found = again(error)
    assert repr(found) == repr(error) and leaves(found)[1].code == 51
    assert describe(error).text.endswith("KeyError: 'a'; Declined: the card 4242 was declined")


def test_a_huge_group_keeps_its_rare_error() -> None:
    error = ExceptionGroup("many", [*(ValueError("x" * 1000) for _ in range(2000)), Fatal("rare")])
    for _ in range(2000):
        error = ExceptionGroup("deep", [error])
    assert again(error).subgroup(Fatal) is not None


@pytest.mark.parametrize(
    "error", [asyncio.CancelledError(), SystemExit(2), BaseExceptionGroup("a", [KeyboardInterrupt()]), Unprintable()]
)
def test_anything_comes_back_as_an_exception(error: BaseException) -> None:
    found = again(error)
    assert isinstance(found, Exception) and describe(error).text.endswith(describe(found).text)


def local_class() -> type[Exception]:
    class Local(KeyError, Fatal):
        pass

    return Local


def test_a_local_class_matches_in_each_call_of_its_function() -> None:
    gc.collect()
    first = local_class()
    failure = describe(first("a"))
    assert type(rebuild(failure)) is first
    second = local_class()
    assert isinstance(rebuild(failure), first) and isinstance(rebuild(failure), second)


def test_a_class_that_cannot_be_loaded_matches_its_bases(tmp_path: Path, monkeypatch) -> None:
    (tmp_path / "not_loaded.py").write_text("class Renamed(ConnectionError): pass")
    monkeypatch.syspath_prepend(tmp_path)
    error = type("Missing", (ConnectionError, Fatal), {"__module__": "not_loaded"})(errno.EPIPE, "broken")
    failure, message = describe(error), str(error)
    del error
    gc.collect()
    found = rebuild(failure)
    assert isinstance(found, ConnectionError) and isinstance(found, Fatal) and "not_loaded" not in sys.modules
    assert (str(found), found.errno) == (message, errno.EPIPE)
    assert describe(found) == failure


def test_the_cause_and_the_notes_come_back_and_cycles_end() -> None:
    error, cause = RuntimeError("outer"), KeyError("inner")
    error.__cause__, cause.__cause__ = cause, error
    error.add_note("a note")
    error.itself = [error, vars(error)]
    found = again(error)
    assert repr(found.__cause__) == repr(cause) and found.__notes__ == ["a note"]


def test_an_aiohttp_error_keeps_its_status_and_not_its_headers() -> None:
    url, headers = URL("http://127.0.0.1/a"), CIMultiDictProxy(CIMultiDict(Authorization="hunter2"))
    error = aiohttp.ClientResponseError(aiohttp.RequestInfo(url, "GET", headers, url), (), status=404, message="no")
    found = again(error)
    assert (type(found), str(found), found.status, found.request_info.method) == (type(error), str(error), 404, "GET")
    assert b"hunter2" not in describe(error).details


def test_an_httpx_error_keeps_the_status_of_its_response() -> None:
    httpx = pytest.importorskip("httpx")
    request = httpx.Request("GET", "http://127.0.0.1/a", headers={"X-Key": "hunter2"})
    error = raised(httpx.Response(404, request=request).raise_for_status)
    found = again(error)
    assert (type(found), str(found), found.response.status_code) == (type(error), str(error), 404)
    assert b"hunter2" not in describe(error).details


@pytest.mark.parametrize("library", ["httpx", "requests"])
@pytest.mark.parametrize("size", [1, 200_000])
def test_an_http_error_keeps_headers_and_body(library: str, size: int) -> None:
    module = pytest.importorskip(library)
    headers, body = {"Retry-After": "7", "Set-Cookie": "hunter2"}, b'{"code": "%b"}' % (b"x" * size)
    if library == "httpx":
        response = module.Response(409, headers=headers, content=body, request=module.Request("GET", "http://a/b"))
    else:
        response = module.Response()
        response.status_code, response.url, response.raw = 409, "http://a/b", io.BytesIO(body)
        response.headers.update(headers)
        assert response.content
    error = raised(response.raise_for_status)
    found = again(again(error)).response
    assert (found.status_code, found.headers["retry-after"], found.json()) == (409, "7", response.json())
    assert (found.text, str(found.url)) == (response.text, "http://a/b")
    assert b"hunter2" not in describe(error).details


def test_a_body_that_is_too_large_cannot_be_read_in_part() -> None:
    httpx = pytest.importorskip("httpx")
    response = httpx.Response(500, content=Random(0).randbytes(20_000), request=httpx.Request("GET", "http://a"))
    found = again(raised(response.raise_for_status)).response
    assert found.status_code == 500
    with pytest.raises(httpx.ResponseNotRead):
        found.json()


def test_an_aiohttp_error_keeps_the_headers_of_its_response() -> None:
    request = aiohttp.RequestInfo("http://a", "GET", {}, "http://a")
    error = aiohttp.ClientResponseError(request, (), status=429, headers=CIMultiDict({"Retry-After": "7"}))
    assert again(error).headers["retry-after"] == "7"


def test_an_error_of_urllib_keeps_its_status_and_headers() -> None:
    headers = HTTPMessage()
    headers["Retry-After"] = "7"
    error = again(HTTPError("http://a", 429, "Too Many Requests", headers, None))
    assert (error.code, error.headers["retry-after"]) == (429, "7")


def test_leaves_and_chain() -> None:
    first, second, cause, context = KeyError(), ValueError(), OSError(), TypeError()
    inner = ExceptionGroup("inner", [second])
    group = ExceptionGroup("outer", [first, inner])
    second.__cause__, cause.__context__, context.__context__ = cause, context, group
    assert leaves(group) == [first, second] and leaves(first) == [first]
    assert chain(group) == [group, first, inner, second, cause, context]


@dataclass
class Reason:
    code: Any


class Reply:
    """False for an error, like the response of requests."""

    def __init__(self, code: Any) -> None:
        self.code = code

    def __bool__(self) -> bool:
        return self.code == 0


CODES = st.sampled_from([0, 1, None, [], [1], {}])
OBJECTS = st.builds(Reason, CODES) | st.builds(Reply, CODES)


@given(held=OBJECTS, other=OBJECTS | CODES, is_passed_on=st.booleans())
def test_a_condition_on_an_object_in_an_error_has_the_same_result_or_raises(held, other, is_passed_on: bool) -> None:
    error = again(ValueError("no", held))
    recorded = (again(error) if is_passed_on else error).args[1]
    assert (bool(recorded), bool(recorded.code)) == (bool(held), bool(held.code))
    assert isinstance(recorded, type(other)) == isinstance(held, type(other))
    try:
        assert (recorded == other, other != recorded.code) == (held == other, other != held.code)
    except TypeError as refused:
        assert isinstance(held.code, list | dict) or (type(held), type(other)) == (Reply, Reply)
        assert "read it inside the step" in str(refused)


@given(held=OBJECTS | st.sampled_from([ConnectionError, Reply, HTTPStatus.OK]))
def test_a_constant_in_an_error_is_never_unequal_to_itself(held) -> None:
    with suppress(TypeError):
        assert again(ValueError("no", held)).args[1] == held
    assert again(ValueError("no", ConnectionError)).args[1] is ConnectionError


@pytest.mark.parametrize("is_hidden", [False, True])
def test_the_context_of_an_error_is_recorded_unless_it_is_hidden(is_hidden: bool) -> None:
    error = ValueError("no")
    error.__context__, error.__suppress_context__ = KeyError("token"), is_hidden
    assert repr(again(error).__context__) == ("None" if is_hidden else "KeyError('token')")


@pytest.mark.parametrize(("state", "outcome"), [("failed", "has failed"), ("rejected", "was rejected")])
def test_a_failed_task_quotes_its_error_unchanged(state: str, outcome: str) -> None:
    error = TaskFailed("1", "pay", state, "the database was failed over", can_retry=False)
    assert str(error) == f"the task 1 (pay) {outcome}: the database was failed over"
