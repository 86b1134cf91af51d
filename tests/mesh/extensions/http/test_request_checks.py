"""The guard before a gateway: an application behind it sees only what is allowed. No socket is opened here."""

from __future__ import annotations

import asyncio
import json
from pathlib import Path
from typing import Any

import pytest

from gossamer.mesh.extensions.http.admission import Admission, Limits
from gossamer.mesh.extensions.http.callers import Anyone, Caller, Callers, Tokens
from gossamer.mesh.extensions.http.request_checks import CALLER, RequestChecks
from gossamer.mesh.extensions.http.token_file import name_of
from tests.mesh.cli.fake_node import eventually

TOKEN = "0123456789abcdef"
HOST = {"host": "127.0.0.1:8080"}


class Site:
    """An application that notes what it is asked, behind a guard."""

    def __init__(self, callers: Callers | None = None, *, limits: Limits | None = None, **options: Any) -> None:
        self.seen: list[tuple[Caller | None, bytes]] = []
        self.admission: asyncio.Event | None = None  # while it is there and not set, answers wait
        self.guard = RequestChecks(self._answer, Admission(callers or Anyone(), limits), **options)

    async def _answer(self, scope: Any, receive: Any, send: Any) -> None:
        self.seen.append((scope[CALLER], (await receive())["body"]))
        if self.admission is not None:
            await self.admission.wait()
        await send({"type": "http.response.start", "status": 200, "headers": []})
        await send({"type": "http.response.body", "body": b"{}"})

    async def ask(self, *parts: bytes, method: str = "POST", path: str = "/", **headers: str) -> tuple[int, str]:
        """Status and text of the answer."""
        sent: list[Any] = []
        waiting = [{"type": "http.request", "body": each, "more_body": True} for each in parts]
        waiting.append({"type": "http.request", "body": b"", "more_body": False})

        async def receive() -> Any:
            return waiting.pop(0)

        async def send(message: Any) -> None:
            sent.append(message)

        kind = {"transfer-encoding": "chunked", "content-type": "application/json"} if parts else {}
        given = HOST | kind | {key.replace("_", "-"): value for key, value in headers.items()}
        raw = [(key.encode(), value.encode()) for key, value in given.items()]
        scope = {"type": "http", "method": method, "path": path, "headers": raw, "client": ("127.0.0.1", 1)}
        await self.guard(scope, receive, send)
        return sent[0]["status"], json.loads(sent[1]["body"]).get("error", "")


async def test_what_is_allowed_arrives_whole() -> None:
    site = Site()
    assert await site.ask(b'{"a"', b": 1}") == (200, "")
    assert site.seen == [(Caller("anyone"), b'{"a": 1}')]


@pytest.mark.parametrize(
    ("status", "headers"),
    [
        (421, {"host": "evil.example"}),  # a name that was made to lead to this machine
        (421, {"host": ""}),
        (403, {"origin": "https://evil.example"}),
        (403, {"origin": "null"}),
        (415, {"content_type": "text/plain"}),  # what a page may send without asking first
        (413, {"content_length": "101"}),
    ],
)
async def test_what_a_foreign_web_page_could_send_is_refused(status: int, headers: dict[str, str]) -> None:
    site = Site(limits=Limits(body_bytes_max=100))
    assert (await site.ask(b"{}", **headers))[0] == status
    assert not site.seen


async def test_own_pages_and_named_hosts_may_call() -> None:
    site = Site(hosts=("localhost", "mesh.example"))
    assert (await site.ask(b"{}", host="MESH.example:443", origin="https://mesh.example"))[0] == 200
    assert (await site.ask(b"{}", host="localhost", origin="http://localhost:3000"))[0] == 200


async def test_a_body_without_a_length_is_counted() -> None:
    site = Site(limits=Limits(body_bytes_max=100))
    assert (await site.ask(b"x" * 60, b"x" * 60))[0] == 413
    assert (await site.ask(b"x" * 60, b"x" * 40))[0] == 200


async def test_tokens_know_callers_and_their_namespaces(tmp_path: Path) -> None:
    path = tmp_path / "tokens"
    path.write_text(f"# who may call\n{TOKEN} ada team-a\n{TOKEN}2 bob\n{TOKEN}3\n")
    site = Site(Tokens.read(path), public=("/card",))
    for suffix in ("", "2", "3"):
        # a page of another site knows no token, so any host and origin will do
        assert (await site.ask(b"{}", authorization=f"Bearer {TOKEN}{suffix}", host="any", origin="http://x"))[0] == 200
    assert [caller for caller, _ in site.seen] == [Caller("ada", "team-a"), Caller("bob"), Caller(name_of(f"{TOKEN}3"))]
    for wrong in ("", TOKEN, f"Basic {TOKEN}", f"Bearer {TOKEN}x", "Bearer "):
        assert (await site.ask(b"{}", authorization=wrong))[0] == 401
    assert (await site.ask(method="GET", path="/card"))[0] == 200
    assert (await site.ask(path="/card"))[0] == 401
    assert site.seen[-1][0] is None


@pytest.mark.parametrize("text", ["", "short ada", f"{TOKEN} ada team-a more"])
def test_a_file_of_tokens_that_is_none_is_refused(text: str, tmp_path: Path) -> None:
    path = tmp_path / "tokens"
    path.write_text(text)
    with pytest.raises(ValueError, match=r"token|TOKEN"):
        Tokens.read(path)


async def test_who_calls_too_often_waits_and_others_do_not() -> None:
    site = Site(
        Tokens({TOKEN: Caller("ada"), TOKEN + "2": Caller("bob")}), limits=Limits(requests_per_s=0.001, burst=3)
    )
    answers = [(await site.ask(b"{}", authorization=f"Bearer {TOKEN}"))[0] for _ in range(5)]
    assert answers == [200, 200, 200, 429, 429]
    assert (await site.ask(b"{}", authorization=f"Bearer {TOKEN}2"))[0] == 200


async def test_open_requests_are_limited_and_end() -> None:
    site = Site(limits=Limits(open_max=2))
    site.admission = asyncio.Event()
    waiting = [asyncio.create_task(site.ask(b"{}")) for _ in range(2)]
    await eventually(lambda: len(site.seen) == 2)
    assert (await site.ask(b"{}"))[0] == 429
    site.admission.set()
    assert [status for status, _ in await asyncio.gather(*waiting)] == [200, 200]
    assert (await site.ask(b"{}"))[0] == 200
