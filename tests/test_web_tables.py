"""The code and the commands of docs/guides/web-tables.md run as real processes, behind servers with four workers."""

from __future__ import annotations

import contextlib
import html
import http.client
import itertools
import json
import os
import re
import signal
import socket
import subprocess
import threading
from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path
from typing import NamedTuple
from urllib.parse import urlencode

import pytest

from gossamer import Client
from gossamer.mesh.control.errors import ControlError
from gossamer.mesh.control.machine.connection import Client as Control
from tests.lan.lan import eventually
from tests.test_docs import blocks
from tests.test_web_apps import ROOT, Site, frozen, kill, save_code_of_the_page

pytestmark = [pytest.mark.slow, pytest.mark.posix]

Fields = dict[str, str]

PAGE = "docs/guides/web-tables.md"
SECRET = "a secret for the tests of a page"
WORKERS = 4
WRITERS = 8  # threads, so that each worker has writes under way
HANGS_S = 240  # only what hangs takes that long
_, UVICORN, GUNICORN = re.findall(r"^\$ ([^#\n]+)", blocks(PAGE)[0][1], re.M)
WORKER_STARTED = re.compile(r"(?:Started server process \[|Booting worker with pid: )(\d+)\D")
DJANGO_PROJECT = """
import views
from django.conf import settings
from django.core.wsgi import get_wsgi_application
from django.urls import path

templates = {"BACKEND": "django.template.backends.django.DjangoTemplates", "DIRS": ["."]}
settings.configure(ROOT_URLCONF=__name__, ALLOWED_HOSTS=["127.0.0.1"], TEMPLATES=[templates])
urlpatterns = [path("notes", views.index), path("notes/<id>", views.detail)]
application = get_wsgi_application()
"""


class Failed(Exception):
    """The server has answered with another status than that of success."""


class Reply(NamedTuple):
    location: str
    text: str


class Browser:
    """Uses the app of the page, with a new connection for each request."""

    def __init__(self, site: Site) -> None:
        self.site = site

    def send(self, path: str, success: int, body: str | None = None, content_type: str = "") -> Reply:
        headers = {"Content-Type": content_type} if content_type else {}
        with self.site.open(path, None if body is None else body.encode(), headers) as response:
            text = response.read().decode()
            if response.status != success:
                raise Failed(response.status)
            return Reply(response.getheader("Location", ""), text)

    def newest(self) -> dict[str, Fields]:
        return json.loads(self.send("/notes", 200).text)

    def get(self, id: str) -> Fields:
        form = self.open_form(id)
        return {"title": form["title"], "text": form["text"]}

    def add(self, note: Fields) -> str:
        raise NotImplementedError

    def open_form(self, id: str) -> Fields:
        raise NotImplementedError

    def submit(self, id: str, form: Fields, **edits: str) -> None:
        raise NotImplementedError


class FastApiBrowser(Browser):
    def add(self, note: Fields) -> str:
        return json.loads(self.send("/notes", 201, json.dumps(note), "application/json").text)

    def open_form(self, id: str) -> Fields:
        return json.loads(self.send(f"/notes/{id}", 200).text)

    def submit(self, id: str, form: Fields, **edits: str) -> None:
        self.send(f"/notes/{id}", 204, json.dumps({"new": form | edits, "old": form}), "application/json")


class DjangoBrowser(Browser):
    def add(self, note: Fields) -> str:
        return self.post("/notes", note).location.removeprefix("/notes/")

    def open_form(self, id: str) -> Fields:
        inputs = re.findall(r'name="(\w+)" value="([^"]*)"', self.send(f"/notes/{id}", 200).text)
        return {name: html.unescape(value) for name, value in inputs}

    def submit(self, id: str, form: Fields, **edits: str) -> None:
        self.post(f"/notes/{id}", form | edits)

    def post(self, path: str, fields: Fields) -> Reply:
        return self.send(path, 302, urlencode(fields), "application/x-www-form-urlencoded")


# The long timeouts keep a server from replacing a worker that the test has frozen.
DJANGO = GUNICORN + " --bind fd://{fd} --timeout 300"
FASTAPI = DJANGO.replace("mysite.wsgi", "api:app --worker-class uvicorn_worker.UvicornWorker")
SERVERS = {
    "fastapi-uvicorn": (FastApiBrowser, UVICORN + " --fd {fd} --timeout-worker-healthcheck 300"),
    "fastapi-gunicorn": (FastApiBrowser, FASTAPI),
    "fastapi-gunicorn-preload": (FastApiBrowser, FASTAPI + " --preload"),
    "django-gunicorn": (DjangoBrowser, DJANGO),
    "django-gunicorn-preload": (DjangoBrowser, DJANGO + " --preload"),
}


class App:
    """The files of the page in a folder, with its server."""

    def __init__(self, site: Site, folder: Path, server: str) -> None:
        self.site = site
        browser, self.command = SERVERS[server]
        self.browser = browser(site)
        self.log = folder / "server.log"  # a pipe would fill up
        site.cwd = folder
        (folder / "mesh.secret").write_text(SECRET, encoding="utf-8")
        save_code_of_the_page(folder, PAGE)
        template = (ROOT / PAGE).read_text(encoding="utf-8").split("```html\n")[1].split("```")[0]
        (folder / "note.html").write_text(template, encoding="utf-8")
        (folder / "mysite").mkdir()
        (folder / "mysite/wsgi.py").write_text(DJANGO_PROJECT, encoding="utf-8")
        self.server = self.start_server()

    def host(self) -> int | None:
        """The id of the worker that runs the node now."""
        with contextlib.suppress(ControlError), Control(self.site.cwd / "notes-data") as control:
            return control.ask("status")["pid"]
        return None

    def start_server(self) -> subprocess.Popen[str]:
        with socket.create_server(("127.0.0.1", 0)) as listener, self.log.open("w") as log:
            self.site.port = listener.getsockname()[1]
            server = self.site.start(self.command.format(fd=listener.fileno()), listener.fileno(), output=log)
        eventually(lambda: len(self.workers()) >= WORKERS or server.poll() is not None, within_s=HANGS_S)
        assert len(self.workers()) == WORKERS
        return server

    def workers(self) -> list[int]:
        """The process ids of all workers that this server has started."""
        return [*dict.fromkeys(map(int, WORKER_STARTED.findall(self.log.read_text(errors="replace"))))]


@contextlib.contextmanager
def served_by(worker: int, workers: list[int]) -> Iterator[None]:
    """Meanwhile all other workers are frozen, so this one gets every request."""
    with contextlib.ExitStack() as others:
        for other in workers:
            if other != worker:
                others.enter_context(frozen(other))
        yield


class Writers:
    """Threads that add notes and edit them. ``allowed`` has the versions that each acknowledged note may have now."""

    def __init__(self, browser: Browser) -> None:
        self.browser = browser
        self.allowed: dict[str, list[Fields]] = {}
        self.is_stopping = threading.Event()
        self.threads: list[Future[None]] = []

    @contextlib.contextmanager
    def running(self) -> Iterator[None]:
        with ThreadPoolExecutor(WRITERS) as pool:
            self.threads = [pool.submit(self.write, writer) for writer in range(WRITERS)]
            try:
                yield
            finally:
                self.is_stopping.set()
        for thread in self.threads:
            thread.result()

    def write(self, writer: int) -> None:
        for number in itertools.count():
            if self.is_stopping.is_set():
                return
            note = {"title": f"{writer}/{number}", "text": "added"}
            edited = note | {"text": "edited"}
            with contextlib.suppress(Failed, OSError, http.client.HTTPException):
                id = self.browser.add(note)
                self.allowed[id] = [note, edited]
                self.browser.submit(id, self.browser.open_form(id), text="edited")
                self.allowed[id] = [edited]

    def wait_for_more(self, notes: int = 50) -> None:
        wanted = len(self.allowed) + notes
        eventually(lambda: len(self.allowed) >= wanted or any(it.done() for it in self.threads), within_s=HANGS_S)


@pytest.fixture(params=SERVERS)
def app(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[App]:
    with contextlib.ExitStack() as cleanup:
        cleanup.callback(lambda: print((tmp_path / "server.log").read_text(errors="replace")[-5000:]))
        yield App(Site(tmp_path, cleanup), tmp_path, request.param)


@pytest.fixture
def outside_host(tmp_path: Path) -> Iterator[None]:
    """Runs the node in the test's process, so that any worker can be frozen."""
    with Client(data=tmp_path / "notes-data", node={"discovery": False, "listen": "127.0.0.1:0"}, secret=SECRET):
        yield


@pytest.mark.usefixtures("outside_host")
def test_a_thousand_reads_see_the_write_that_another_worker_has_just_made(app: App) -> None:
    browser, workers = app.browser, app.workers()
    pairs = itertools.cycle(itertools.permutations(workers, 2))
    written = {}
    for number, (writer, reader) in enumerate(itertools.islice(pairs, 1000)):
        note = {"title": f"Note {number}", "text": 'Tea & "café"'}
        with served_by(writer, workers):
            id = browser.add(note)
        with served_by(reader, workers):
            assert browser.get(id) == note
        written[id] = note

    assert len(written) == 1000
    assert [*browser.newest().items()] == [*reversed(written.items())][:20]
    assert app.workers() == workers, "no other process has served"


@pytest.mark.usefixtures("outside_host")
def test_two_forms_on_one_record_keep_both_edits(app: App) -> None:
    browser, workers = app.browser, app.workers()
    id = browser.add({"title": "Tea", "text": "Green"})
    first, second = browser.open_form(id), browser.open_form(id)
    with served_by(workers[0], workers):
        browser.submit(id, first, title="Coffee")
    with served_by(workers[1], workers):
        browser.submit(id, second, text="Black")
    with served_by(workers[2], workers):
        assert browser.get(id) == {"title": "Coffee", "text": "Black"}

    with pytest.raises(Failed, match="404"):
        browser.submit("unknown", first, title="Coffee")
    with pytest.raises(Failed, match="404"):
        browser.get("unknown")


def test_no_acknowledged_write_is_lost_when_any_process_is_killed(app: App) -> None:
    writers = Writers(app.browser)
    with writers.running():
        for _ in range(2):
            writers.wait_for_more()
            host, _ = eventually(app.host, within_s=HANGS_S)
            os.kill(host, signal.SIGKILL)
        writers.wait_for_more()
        writers.is_stopping.set()  # the server's port is about to be free for other programs
        kill(app.server)

    app.start_server()
    assert len(writers.allowed) >= 150
    assert [id for id, versions in writers.allowed.items() if app.browser.get(id) not in versions] == []
    print(f"{len(writers.allowed)} acknowledged notes")
