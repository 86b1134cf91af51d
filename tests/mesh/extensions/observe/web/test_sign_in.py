"""Each way into the page, in Chromium: a link, TLS, a client certificate, a proxy, and the roles of invitations."""

from __future__ import annotations

import asyncio
import json
import shutil
import subprocess
from collections.abc import AsyncIterator, Iterator
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.serialization import NoEncryption, load_pem_private_key, pkcs12

from gossamer import Agent
from gossamer.mesh.extensions.observe.web.own_token import OwnToken
from tests.mesh.cli.nodes import Nodes
from tests.mesh.extensions.observe.web.browser import CHROMIUM, Tab, attached, chromium
from tests.mesh.extensions.observe.web.page_nodes import served
from tests.mesh.extensions.observe.web.test_proxy import needs_nginx, proxied
from tests.mesh.integrations.gateway.certificates import Authority

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(not (CHROMIUM and shutil.which("certutil")), reason="apt-get install chromium libnss3-tools"),
]

TOKEN = "0123456789abcdef"
DESK = """
import gossamer
agent = gossamer.Agent("desk")

@agent.task("archive")
async def archive() -> None: ...
"""


@pytest.fixture(scope="module")
def authority(tmp_path_factory: pytest.TempPathFactory) -> Authority:
    return Authority(tmp_path_factory.mktemp("certificates"))


@pytest.fixture(scope="module")
def devtools(tmp_path_factory: pytest.TempPathFactory, authority: Authority) -> Iterator[str]:
    """A browser that trusts ``authority``, and presents the certificate of kim to a server that asks for one."""
    profile = tmp_path_factory.mktemp("chromium")
    pem = authority.sign("kim").read_bytes()
    key, certificate = load_pem_private_key(pem, None), x509.load_pem_x509_certificate(pem)
    (profile / "kim.p12").write_bytes(
        pkcs12.serialize_key_and_certificates(b"kim", key, certificate, None, NoEncryption())
    )
    (store := profile / ".pki/nssdb").mkdir(parents=True)
    for command in (
        ("certutil", "-N", "--empty-password"),
        ("certutil", "-A", "-n", "authority", "-t", "C,,", "-i", authority.path),
        ("pk12util", "-i", profile / "kim.p12", "-W", ""),
    ):
        subprocess.run([*command, "-d", f"sql:{store}"], check=True, capture_output=True)
    choice = {"auto_select_certificate": {"https://127.0.0.1:*,*": {"setting": {"filters": [{}]}}}}
    (profile / "Default").mkdir()
    (profile / "Default/Preferences").write_text(json.dumps({"profile": {"content_settings": {"exceptions": choice}}}))
    with chromium(profile) as address:
        yield address


@pytest.fixture
async def tab(devtools: str) -> AsyncIterator[Tab]:
    async with attached(devtools) as opened:
        yield opened


def desk() -> Agent:
    exec(DESK, names := {})
    return names["agent"]


async def type_token(tab: Tab, text: str) -> None:
    await tab.focus("input[type=password]")
    await tab.type(text)
    await tab.press("Enter")


async def submit(tab: Tab) -> None:
    await tab.use(".side a", "Tasks")
    await tab.use(".heading button", "Submit a task")
    await tab.use("#try button", "Submit")


async def submitter(tab: Tab) -> str:
    """Submit a task, and return the name that its page shows."""
    await submit(tab)
    await tab.use("#try .notice a")
    return str(await tab.until("document.querySelector('#task time + bdi')?.textContent"))


async def test_a_link_signs_in_until_its_user_signs_out(tab: Tab, tmp_path: Path) -> None:
    async with served(tmp_path) as page:
        await tab.open(page.url)
        await tab.shows(".sign-in", "gossamer web")
        await page.open(tab)  # in the same document, and the address loses the token
        await tab.evaluate("sessionStorage.clear()")  # as in a new tab
        await tab.open("about:blank")
        await tab.open(f"{page.url}#/locks")
        await tab.shows(".pulse", "Live")

        await tab.use(".side button", "Sign out")
        await tab.shows(".sign-in")
        assert await tab.evaluate("localStorage['gossamer.token'] ?? document.cookie") == ""
        await type_token(tab, f"{page.url}#token={page.token}")
        await tab.shows("h1", "Locks")


async def test_a_named_token_over_tls_is_the_submitter(tab: Tab, tmp_path: Path, authority: Authority) -> None:
    (tokens := tmp_path / "tokens").write_text(f"{TOKEN} lee\n")
    async with served(tmp_path, [desk()], write=True, tokens=tokens, tls_cert=authority.sign("server")) as page:
        await tab.open(page.url)
        await type_token(tab, TOKEN)
        assert await submitter(tab) == "lee"
        assert await tab.evaluate("location.protocol") == "https:"


async def test_a_client_certificate_needs_no_token(tab: Tab, tmp_path: Path, authority: Authority) -> None:
    tls = {"tls_cert": authority.sign("server"), "client_ca": authority.path}
    async with served(tmp_path, [desk()], write=True, **tls) as page:
        await tab.open(page.url)
        assert await submitter(tab) == "kim"


@needs_nginx
async def test_a_link_through_a_proxy_leaves_no_token_in_its_log(
    tab: Tab, tmp_path: Path, authority: Authority
) -> None:
    async with served(tmp_path, [desk()], write=True) as page, proxied(page.url, tmp_path, authority) as page.url:
        await page.open(tab)
        assert await submitter(tab) == "web page"
    log = (tmp_path / "access.log").read_text()
    assert f'"{page.url}"' in log and "api/task-submit" in log  # it has the Referer too
    assert page.token not in log


async def test_a_named_token_has_the_role_of_its_name_and_the_nodes_token_that_of_the_node(
    tab: Tab, tmp_path: Path
) -> None:
    (tmp_path / "desk.py").write_text(DESK)
    (tmp_path / "tokens").write_text(f"{TOKEN} lee\n")
    key = ("--key", str(tmp_path / "admin.key"))
    with Nodes(tmp_path) as nodes:

        def start() -> tuple[str, str]:
            nodes.json("admin", "create", *key)
            (tmp_path / "invite").write_text(nodes.run("invite", "office", "--role", "writer", *key).stdout)
            page = ("--web=127.0.0.1:0", "--web-write", f"--web-tokens={tmp_path}/tokens")
            nodes.start("office", f"--invite={tmp_path}/invite", *page, program=str(tmp_path / "desk.py"))
            beside = nodes.spawn("web", "--listen=127.0.0.1:0", "--write", "--json")
            assert beside.stdout is not None
            return nodes.ready["office"]["web"], json.loads(beside.stdout.readline())["web"]

        named, own = await asyncio.to_thread(start)
        await tab.open(named)
        await type_token(tab, TOKEN)
        await tab.shows("#members td", "writer")
        await submit(tab)
        await tab.shows("#try [role=alert]", "gossamer grant give lee")
        await asyncio.to_thread(nodes.json, "grant", "give", "lee", "--task", "archive", *key)
        await tab.use(".side a", "Mesh")
        assert await submitter(tab) == "lee"

        await tab.follow(own, OwnToken.kept_in(Path(nodes.ready["office"]["data"])).token)
        assert await submitter(tab) == "web page"
