"""The recipes of docs/guides/embedding.md and the examples with a shared directory run as real processes."""

import contextlib
import json
import re
import shlex
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from urllib.error import HTTPError, URLError
from urllib.request import Request, urlopen

import pytest

from tests.lan.lan import eventually, free_ports
from tests.test_docs import blocks
from tests.test_web_apps import ROOT, Site, kill, on_loopback, read_until, save_code_of_the_page

pytestmark = [pytest.mark.slow, pytest.mark.posix]

PAGE = "docs/guides/embedding.md"
HANGS_S = 240
CONSOLE = "".join(text for kind, text in blocks(PAGE) if kind == "console")
_, GUNICORN, RELOADER, IMPORT, SQL, MEMBERS, BACKUP = re.findall(r"^\$ (.+)", CONSOLE, re.M)


@pytest.fixture
def site(tmp_path):
    with contextlib.ExitStack() as cleanup:
        site = Site(tmp_path, cleanup)
        site.cwd = tmp_path
        save_code_of_the_page(tmp_path, PAGE)
        (tmp_path / "mesh.secret").write_text(run(site, "gossamer secret"))
        yield site


def run(site, command, cwd=None):
    arguments = [sys.executable, *([] if ".py" in command else ["-m"]), *shlex.split(command)]
    return subprocess.check_output(arguments, cwd=cwd or site.cwd, env=site.variables, text=True)


def fetch(port, path, body=None, content_type="application/x-www-form-urlencoded"):
    with urlopen(Request(f"http://127.0.0.1:{port}{path}", body, {"Content-Type": content_type})) as response:
        return response.read().decode()


def once_it_answers(port, path, body=None):
    def answer():
        with contextlib.suppress(URLError, ConnectionError):
            return fetch(port, path, body)

    found, _ = eventually(answer, HANGS_S)
    return found


@pytest.mark.parametrize(
    "server",
    [
        GUNICORN + " --bind 127.0.0.1:{port}",
        GUNICORN + " --bind 127.0.0.1:{port} --preload --max-requests 10",
        RELOADER + " --port {port} --exclude-patterns " + f"{ROOT}*",
    ],
)
def test_a_web_app_with_a_command_a_cron_job_and_a_notebook_beside_it(site, server):
    (port,) = free_ports(1)
    with (site.cwd / "log.txt").open("w") as log:
        site.start(server.format(port=port), output=log)
    id = once_it_answers(port, "/notes", b"title=Tea")
    with ThreadPoolExecutor(8) as pool:
        views = pool.map(lambda _: json.loads(fetch(port, f"/notes/{id}"))["views"], range(60))
    assert sorted(views) == list(range(1, 61))

    assert run(site, "note.py Milk") == "2 notes\n"
    assert run(site, str(site.cwd / "tidy.py"), cwd=site.cwd.parent) == "0 notes expired\n"
    (site.cwd / "notebook.py").write_text("for _ in 'ab': exec(open('cell.py').read())\nprint(*popular.values())")
    assert run(site, "notebook.py") == "Note(title='Tea', views=60) Note(title='Milk', views=0)\n"
    assert "1 passed" in run(site, "pytest")
    assert run(site, "note.py") == "2 notes\n"


def test_commands_work_beside_the_app_and_without_it(site):
    (site.cwd / "notes.csv").write_text("title,views\nTea,3\n")
    follower = site.start("follow")
    read_until(follower, "0 notes")
    for count in (1, 2):
        assert run(site, IMPORT) == "1 added, 0 updated\n"
        assert run(site, SQL).count("Tea") == count
        run(site, BACKUP)
        assert (site.cwd / "notes.backup").stat().st_size
        if count == 1:
            read_until(follower, "1 notes")
            assert "alive" in run(site, MEMBERS)
            kill(follower)


def test_a_second_offer_of_one_title_is_refused(site):
    run(site, "offer.py")
    again = subprocess.run(
        [sys.executable, "offer.py"], cwd=site.cwd, env=site.variables, capture_output=True, text=True
    )
    assert "Duplicate" in again.stderr
    assert run(site, "note.py") == "1 notes\n"


def test_the_guestbook_runs_on_two_machines(tmp_path):
    code = (ROOT / "examples/guestbook/app.py").read_text(encoding="utf-8")
    command = re.search(r"uvicorn app:app [^#]+", code)[0]
    one, other, mesh_one, mesh_other = free_ports(4)
    with contextlib.ExitStack() as cleanup:
        for port, own, peer in ((one, mesh_one, mesh_other), (other, mesh_other, mesh_one)):
            site = Site(tmp_path, cleanup)
            site.cwd = tmp_path / str(port)
            site.cwd.mkdir()
            (site.cwd / "mesh.secret").write_text("a secret for the guestbook")
            code_here = on_loopback(code, listen=f"127.0.0.1:{own}", bootstrap=f"127.0.0.1:{peer}")
            (site.cwd / "app.py").write_text(code_here)
            log = cleanup.enter_context((site.cwd / "log.txt").open("w"))
            site.start(f"{command} --port {port} --timeout-worker-healthcheck 300", output=log)
        assert [once_it_answers(port, "/entries") for port in (one, other)] == ["{}", "{}"]

        id = json.loads(fetch(one, "/entries", b'{"name": "Ann", "text": "Lovely tea"}', "application/json"))
        eventually(lambda: id in fetch(other, "/entries"), HANGS_S)
        with ThreadPoolExecutor(8) as pool:
            list(pool.map(lambda port: fetch(port, f"/entries/{id}/likes", b""), [one, other] * 20))
        expected = {id: {"name": "Ann", "text": "Lovely tea", "likes": 40}}
        eventually(lambda: all(json.loads(fetch(port, "/entries")) == expected for port in (one, other)), HANGS_S)


def test_the_shop_sells_its_stock_once_and_signs_an_address_up_once(tmp_path):
    code = (ROOT / "examples/orders/app.py").read_text(encoding="utf-8")
    port, own = free_ports(2)

    def send(path, body, method="POST"):
        """Return the answer, or the status of a refusal."""
        headers = {"Content-Type": "application/json"}
        request = Request(f"http://127.0.0.1:{port}{path}", json.dumps(body).encode(), headers, method=method)
        try:
            with urlopen(request) as response:
                return json.loads(response.read() or "null")
        except HTTPError as refusal:
            with refusal:
                return refusal.code

    with contextlib.ExitStack() as cleanup:
        site = Site(tmp_path, cleanup)
        site.cwd = tmp_path
        (tmp_path / "mesh.secret").write_text("a secret for the shop")
        (tmp_path / "app.py").write_text(on_loopback(code, listen=f"127.0.0.1:{own}"))
        log = cleanup.enter_context((tmp_path / "log.txt").open("w"))
        site.start(f"uvicorn app:app --workers 3 --port {port} --timeout-worker-healthcheck 300", output=log)
        once_it_answers(port, "/report")
        send("/stock/tea", {"units": 20}, "PUT")
        with ThreadPoolExecutor(10) as pool:
            answers = [*pool.map(send, ["/customers"] * 10, [{"email": "ann@example.org"}] * 10)]
            (ann,) = [answer for answer in answers if answer != 409]
            answers = [*pool.map(send, ["/orders"] * 40, [{"customer": ann, "product": "tea"}] * 40)]
        assert sorted(answer["number"] for answer in answers if answer != 409) == [*range(1, 21)]
        report = json.loads(fetch(port, "/report"))
        assert (report["sales"], report["same address"]) == ([{"site": "main", "product": "tea", "units": 20}], [])
