"""The page behind a real nginx, with the manual's configuration."""

from __future__ import annotations

import asyncio
import re
import shutil
import socket
import ssl
from pathlib import Path

import pytest

from tests.mesh.extensions.gateway.certificates import Authority
from tests.mesh.extensions.observe.web.page_nodes import served

MANUAL = Path(__file__).parents[5] / "docs/operations/live-page.md"
NGINX = shutil.which("nginx") or shutil.which("/usr/sbin/nginx")
TOKEN = "0123456789abcdef"


@pytest.mark.slow
@pytest.mark.skipif(NGINX is None, reason="needs nginx: apt-get install nginx")
async def test_nginx_serves_the_page_to_its_own_origin_only(tmp_path: Path) -> None:
    manual, authority = MANUAL.read_text(encoding="utf-8"), Authority(tmp_path)
    ((host, site),) = re.findall(r"--web-host (\S+)\n```\n\n```nginx\n(.*?)```", manual, re.DOTALL)
    (tmp_path / "server.key").symlink_to(authority.sign("server"))
    (tokens := tmp_path / "tokens").write_text(TOKEN)
    trust = ssl.create_default_context(cafile=authority.path)
    folders = "".join(f"{each}_temp_path {each};" for each in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))

    async with served(tmp_path, tokens=tokens, host=(host,)) as page:
        with socket.create_server(("127.0.0.1", 0)) as listening:  # nginx inherits it, so no program can take the port
            listening.setblocking(False)
            address, descriptor = f"127.0.0.1:{listening.getsockname()[1]}", listening.fileno()
            site = site.replace("listen 8443", f"listen {address}").replace("http://127.0.0.1:8088/", page.url)
            (tmp_path / "nginx.conf").write_text(
                f"daemon off; pid pid; events {{}} http {{ access_log off; {folders} {site} }}"
            )
            command = [str(NGINX), "-p", str(tmp_path), "-c", "nginx.conf", "-e", "stderr"]
            nginx = await asyncio.create_subprocess_exec(
                *command, env={"NGINX": f"{descriptor};"}, pass_fds=[descriptor]
            )
        try:
            page.url = f"https://{address}/mesh/"
            for path in ("", "app.js", "healthz"):  # readyz has a deadline, which a busy machine misses
                assert (await page.get(path, headers={"Host": host}, ssl=trust))[0] == 200
            for origin, token, status in ((host, TOKEN, 200), (host, "", 401), (host.partition(":")[0], TOKEN, 403)):
                headers = {"Host": host, "Origin": f"https://{origin}", "Authorization": f"Bearer {token}"}
                assert (await page.post("status", headers=headers, ssl=trust))[0] == status
        finally:
            nginx.terminate()  # which also ends its worker
            await nginx.wait()
