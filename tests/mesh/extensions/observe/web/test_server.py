"""Who may ask the server of the page for what."""

from __future__ import annotations

import asyncio
import re
import ssl
from collections.abc import AsyncIterator
from contextlib import closing
from pathlib import Path
from urllib.parse import urlsplit

import aiohttp
import pytest

from gossamer import Agent, TaskContext
from gossamer.mesh.control.errors import NoNode
from gossamer.mesh.control.machine.async_client import AsyncClient
from gossamer.mesh.control.machine.socket_session import REQUEST_BYTES_MAX
from gossamer.mesh.control.server.dispatch import CORE, requests_in
from gossamer.mesh.core.extension import Extension
from gossamer.mesh.extensions.http.access import Access, Unprotected
from gossamer.mesh.extensions.http.admission import Limits
from gossamer.mesh.extensions.observe.web import api, control
from gossamer.mesh.extensions.observe.web.own_node import OwnNode
from gossamer.mesh.extensions.observe.web.server import STATIC, serving
from tests.lan.lan import NEVER_S
from tests.mesh.extensions.observe.web.page_nodes import bearer, served
from tests.mesh.integrations.gateway.certificates import Authority

TOKEN = "0123456789abcdef"


async def test_other_sites_are_refused(tmp_path: Path) -> None:
    async with served(tmp_path, host=("mesh.example", "Proxy.example:8443", "tls.example:443")) as page:
        own = page.url.removeprefix("http://").rstrip("/")
        for host, origin, status in (
            (own, None, 200),
            (own, f"http://{own}", 200),
            ("localhost:9000", "http://localhost:9000", 200),  # through a tunnel
            ("Mesh.Example:8088", "http://mesh.example:8088", 200),
            (own, "https://mesh.example", 200),  # through a proxy that changes the host
            ("other.example", None, 421),
            ("localhost.other.example", None, 421),
            ("192.0.2.1", None, 421),
            (own, "http://other.example", 403),
            (own, "http://127.0.0.1:1", 403),
            ("mesh.example:8088", "http://mesh.example:1", 403),
            ("mesh.example:8088", "http://mesh.example", 403),
            (own, "http://mesh.example:1", 403),
            ("mesh.example", "https://mesh.example", 200),
            ("mesh.example:443", "https://mesh.example", 200),
            ("tls.example", "https://tls.example", 200),
            ("tls.example", "http://tls.example", 403),
            *(  # a proxy passes the host on, removes its port, or replaces it
                (host, f"https://proxy.example{port}", 200 if port == ":8443" else 403)
                for host in ("proxy.example:8443", "proxy.example", own)
                for port in (":8443", ":1", "")
            ),
            (own, "null", 403),
            (own, "", 403),
        ):
            headers = {"Host": host} if origin is None else {"Host": host, "Origin": origin}
            found = [(await page.get(path, headers=headers))[0] for path in ("", "metrics", "healthz")]
            assert [*found, (await page.post("status", headers=headers))[0]] == [status] * 4, headers
        assert "'other.example'" in (await page.get("", headers={"Host": "other.example:1"}))[1]


async def test_probes_need_no_host_and_are_not_limited(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("gossamer.mesh.extensions.http.access.LIMITS", Limits(requests_per_s=1e-9, burst=1))
    async with served(tmp_path) as page:
        assert [(await page.get(each))[0] for each in ("healthz", "", "", "healthz")] == [200, 200, 429, 200]
        probes = (page.get("readyz") for _ in range(2 * api.PROBES_AT_ONCE))
        assert {*await asyncio.gather(*probes)} == {(200, "ok\n")}
        reader, writer = await asyncio.open_connection("127.0.0.1", urlsplit(page.url).port)
        with closing(writer):
            writer.write(b"GET /healthz HTTP/1.0\r\n\r\n")
            assert (await reader.read()).startswith(b"HTTP/1.0 200")


@pytest.mark.parametrize("address", ["0.0.0.0:1", "*:1", "[::]:1", "192.0.2.1:1", "mesh.example:1"])
def test_a_server_without_a_token_of_its_own_needs_callers_beyond_loopback(address: str) -> None:
    with pytest.raises(Unprotected):
        Access(address)


async def test_a_page_for_other_machines_takes_any_ip_address_but_no_foreign_name(tmp_path: Path) -> None:
    (tmp_path / "tokens").write_text(TOKEN)
    access = Access("0.0.0.0:1", tokens=tmp_path / "tokens")
    async with serving("127.0.0.1:0", access, api.Api(lambda: tmp_path)) as url, aiohttp.ClientSession() as http:
        for host, status in (("192.0.2.1:8088", 200), ("[2001:db8::1]:8088", 200), ("other.example", 421)):
            async with http.get(url + "healthz", headers={"Host": host}) as response:
                assert response.status == status


async def test_only_what_has_nothing_of_the_mesh_is_served_without_a_token(tmp_path: Path) -> None:
    (tokens := tmp_path / "tokens").write_text(f"{TOKEN} kim\n{TOKEN}-2 guest team-a\n")
    async with served(tmp_path, tokens=tokens) as page:
        assert [(await page.get(each))[0] for each in ("", "app.js", "healthz", "readyz")] == [200] * 4
        for headers, status in (({}, 401), (bearer("wrong é"), 401), (bearer(f"{TOKEN}-2"), 403), (bearer(TOKEN), 200)):
            assert (await page.get("metrics", headers=headers))[0] == status
            assert (await page.post("session", headers=headers))[0] == status
        async with page.http.get(page.url + "metrics") as refused:
            assert refused.headers["WWW-Authenticate"] == "Bearer"
        tokens.write_text(f"{TOKEN}-3 kim\n")
        assert (await page.post("status", headers=bearer(TOKEN)))[0] == 401


async def test_a_client_certificate_names_who_answered(tmp_path: Path) -> None:
    authority, agent = Authority(tmp_path), Agent("desk")

    @agent.task("review")
    async def review(ctx: TaskContext) -> bool:
        return await ctx.ask("Good?", returns=bool)

    tls = ssl.create_default_context(cafile=authority.path)
    async with served(
        tmp_path, [agent], write=True, tls_cert=authority.sign("server"), client_ca=authority.path
    ) as page:
        with pytest.raises(aiohttp.ClientError):
            await page.get("", ssl=tls)
        tls.load_cert_chain(authority.sign("kim"))
        task = await page.nodes[0].submit(review)
        await anext(each async for each in task.events() if each.question)
        assert (await page.post("task-answer", {"id": task.id, "value": True, "by": "another"}, ssl=tls))[0] == 200
        assert await task.result(NEVER_S) is True
        assert [each.text for each in (await task.refresh()).timeline if each.kind == "question"] == ["kim"]


@pytest.mark.parametrize("may_write", [False, True])
async def test_each_control_request_is_a_read_a_write_or_refused(tmp_path: Path, may_write: bool) -> None:
    async with served(tmp_path, write=may_write) as page:
        known = requests_in((*CORE, *Extension.control_of(page.nodes[0])))
        assert all(known[each].for_clients for each in api.READS | api.WRITES)
        for name in known:
            status, answer = await page.post(name, {"space": "new", "key": "k"})
            if name in api.READS or (may_write and name in api.WRITES):
                assert status in (200, 422), answer
            else:
                assert status == (403 if name in api.WRITES else 404), name
        assert (await page.post("status", {"do": "admission"}))[0] == 400
        assert page.nodes[0].spaces() == []


def test_the_page_sends_each_allowed_request_and_never_parses_markup() -> None:
    source = "".join(each.read_text(encoding="utf-8") for each in STATIC.glob("*.js"))
    assert [each for each in api.READS | api.WRITES if f'"{each}"' not in source] == []
    assert not re.findall(r"(?i)innerHTML|insertAdjacentHTML|document\.write|https?://", source)


async def test_a_task_has_the_name_of_the_token_that_submitted_it(tmp_path: Path) -> None:
    (tokens := tmp_path / "tokens").write_text(f"{TOKEN} kim\n")
    async with served(tmp_path, tokens=tokens, write=True) as page:
        await page.post("task-submit", {"name": "pay", "by": "another"}, headers=bearer(TOKEN))
        assert [task.by for task in await page.nodes[0].tasks()] == ["kim"]


async def test_bad_input_gets_its_cause(tmp_path: Path) -> None:
    async with served(tmp_path) as page:
        for body, kind, status, words in (
            ("{}", "text/plain", 415, "application/json"),
            ("{", "application/json", 400, "not valid JSON"),
            ("[" * 100_000, "application/json", 400, "not valid JSON"),
            ("[]", "application/json", 400, "JSON object"),
            ('{"limit": {"$json": "x"}}', "application/json", 400, "not valid JSON"),
            ('{"state": "cancelled"}', "application/json", 422, "failed, canceled, rejected"),
            ('{"limit": {"$json": "1e999"}}', "application/json", 400, "too large"),
            ('{"limit": 0}', "application/json", 422, "limit"),
            ('{"limit": 100000000000000000000}', "application/json", 422, "64 bits"),
            ('{"name": "\\ud800"}', "application/json", 422, "cannot be sent"),
        ):
            async with page.http.post(page.url + "api/task-list", data=body, headers={"Content-Type": kind}) as answer:
                assert answer.status == status and words in await answer.text(), body[:40]
                assert "default-src 'none'" in answer.headers["Content-Security-Policy"]
        assert (await page.get("", headers={"Cookie": "other=" + "x" * 20_000}))[0] == 200
        large = aiohttp.BytesPayload(b" " * (REQUEST_BYTES_MAX + 1), content_type="application/json")
        async with page.http.post(page.url + "api/status", data=large) as answer:
            assert answer.status == 413
        assert [(await page.get(each))[0] for each in ("..%2Fapi.py", "vendor/README.md", "api/status")] == [404] * 3


async def test_probes_and_metrics_follow_the_node(tmp_path: Path) -> None:
    async with served(tmp_path) as page:
        assert await page.get("readyz") == await page.get("readyz?agents") == await page.get("healthz") == (200, "ok\n")
        assert "# TYPE gossamer_" in (await page.get("metrics"))[1]
        await page.control.stop()
        assert [(await page.get(each))[0] for each in ("healthz", "readyz", "metrics")] == [200, 503, 503]
        assert (await page.get("readyz"))[1] == "the node is not running\n"


async def test_readiness_waits_for_each_warm_up_only_on_request(tmp_path: Path) -> None:
    loaded = asyncio.Event()
    started = asyncio.Event()
    model = Agent("model")
    model.warmup(loaded.wait)

    @model.on_start
    async def start() -> None:
        started.set()

    async with served(tmp_path, [Agent("plain"), model]) as page:
        assert await page.get("readyz") == (200, "ok\n")
        assert await page.get("readyz?agents") == (503, "an agent is warming up\n")
        loaded.set()
        await started.wait()
        assert await page.get("readyz?agents") == (200, "ok\n")


async def test_probes_and_metrics_do_not_wait_for_a_frozen_node(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(api, "PROBE_S", 0.0)
    monkeypatch.setattr(AsyncClient, "ask", lambda *_, **__: asyncio.Event().wait())
    async with served(tmp_path) as page:
        for path in ("readyz", "metrics"):
            status, text = await page.get(path)
            assert status == 503 and "the node does not answer" in text


async def test_the_page_of_a_node_reports_its_start_and_its_stop(tmp_path: Path) -> None:
    async with served(tmp_path) as page:
        asked, node = api.Api(own := OwnNode()), page.nodes[0]
        assert await asked.readiness() == "the node is starting"
        with pytest.raises(NoNode, match="starting"):
            await asked.metrics()
        own.on_ready(tmp_path, node.metrics)
        assert await asked.readiness() == ""
        own.on_stopping()
        await page.control.stop()
        assert await asked.readiness() == "the node is stopping"
        assert "# TYPE gossamer_" in await asked.metrics()
        await node.stop(0)
        with pytest.raises(NoNode, match="stopping"):
            await asked.metrics()


async def test_an_endless_stream_is_cut(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(api, "ITEMS_MAX", 3)
    agent = Agent("source")

    @agent.capability("ones")
    async def ones(count: int) -> AsyncIterator[int]:
        for _ in range(count):
            yield 1

    async with served(tmp_path, [agent], write=True) as page:
        for count, is_cut in ((3, False), (10**12, True)):
            found = await page.post("call-stream", {"capability": "ones", "arguments": {"count": count}})
            assert found == (200, {"items": "[1, 1, 1]", "count": 3, "is_cut": is_cut, "error": None})


async def test_a_stream_that_fails_keeps_its_items(tmp_path: Path) -> None:
    agent = Agent("source")

    @agent.capability("half")
    async def half() -> AsyncIterator[float]:
        yield 1.0
        raise ValueError("broken")

    async with served(tmp_path, [agent], write=True) as page:
        _, found = await page.post("call-stream", {"capability": "half"})
        assert found["items"] == "[1.0]" and "broken" in found["error"]["message"]


async def test_a_large_space_is_measured_only_on_request(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(control, "MEASURED_OPERATIONS_MAX", 2)
    async with served(tmp_path) as page:
        for key, value in (("b", "x" * 200_000), ("a", 1), ("c", 2)):
            page.nodes[0].register(key).set(value)
        assert (await page.post("spaces"))[1]["spaces"] == [{"name": "main", "operations": 3, "writers": 1}]
        found = (await page.post("space-content", {"space": "main", "limit": 2}))[1]
        assert found["rows"] == [{"key": "a"}, {"key": "b"}] and found["has_more"]
        found = (await page.post("space-content", {"space": "main", "measure": True}))[1]
        assert [each.get("value") for each in found["rows"]] == ["1", None, "2"] and found["bytes"] > 200_000
        found = (await page.post("space-value", {"space": "main", "key": "b"}))[1]
        assert found["is_cut"] and len(found["value"]) <= control.VALUE_CHARS + 2
