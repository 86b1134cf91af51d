"""The page behind a real nginx, with the manual's configuration."""

from __future__ import annotations

import asyncio
import re
import shutil
import socket
import ssl
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from tests.mesh.extensions.observe.web.page_nodes import bearer, served
from tests.mesh.integrations.gateway.certificates import Authority

MANUAL = Path(__file__).parents[5] / "docs/operations/live-page.md"
((HOST, SITE),) = re.findall(r"--web-host (\S+)\n```\n\n```nginx\n(.*?)```", MANUAL.read_text("utf-8"), re.DOTALL)
NGINX = shutil.which("nginx") or shutil.which("/usr/sbin/nginx")

needs_nginx = pytest.mark.skipif(NGINX is None, reason="needs nginx: apt-get install nginx")


@asynccontextmanager
async def proxied(url: str, folder: Path, authority: Authority) -> AsyncIterator[str]:
    """Run nginx before the page at ``url``, and yield the page's URL there. ``access.log`` has the requests."""
    (folder / "server.key").symlink_to(authority.sign("server"))
    (folder / "proxy.pem").symlink_to(folder / "server.key")
    folders = "".join(f"{each}_temp_path {each};" for each in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))
    with socket.create_server(("127.0.0.1", 0)) as listening:  # nginx inherits it, so no program can take the port
        listening.setblocking(False)
        address, descriptor = f"127.0.0.1:{listening.getsockname()[1]}", listening.fileno()
        site = SITE.replace("listen 8443", f"listen {address}").replace("http://127.0.0.1:8088/", url)
        site = site.replace("server.pem", "proxy.pem")
        (folder / "nginx.conf").write_text(
            f"daemon off; pid pid; events {{}} http {{ access_log access.log; {folders} {site} }}"
        )
        command = [str(NGINX), "-p", str(folder), "-c", "nginx.conf", "-e", "stderr"]
        nginx = await asyncio.create_subprocess_exec(*command, env={"NGINX": f"{descriptor};"}, pass_fds=[descriptor])
    try:
        yield f"https://{address}/mesh/"
    finally:
        nginx.terminate()  # which also ends its worker
        await nginx.wait()


@pytest.mark.slow
@needs_nginx
async def test_nginx_serves_the_page_to_its_own_origin_only(tmp_path: Path) -> None:
    authority = Authority(tmp_path)
    trust = ssl.create_default_context(cafile=authority.path)
    async with served(tmp_path, host=(HOST,)) as page, proxied(page.url, tmp_path, authority) as page.url:
        # readyz has a deadline, which a busy machine misses
        for path, status in (("", 200), ("app.js", 200), ("healthz", 200), ("metrics", 401)):
            assert (await page.get(path, headers={"Host": HOST, **bearer("")}, ssl=trust))[0] == status
        for origin, token, status in ((HOST, page.token, 200), (HOST, "", 401), ("mesh.example.com", page.token, 403)):
            headers = {"Host": HOST, "Origin": f"https://{origin}", **bearer(token)}
            assert (await page.post("status", headers=headers, ssl=trust))[0] == status
