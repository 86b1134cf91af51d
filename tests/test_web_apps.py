"""The document pipeline and the code of docs/guides/web-apps.md run behind real servers with two workers."""

from __future__ import annotations

import contextlib
import http.client
import json
import os
import re
import runpy
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import IO, Any

import pytest

from gossamer import TaskEvent
from tests.test_docs import blocks

pytestmark = pytest.mark.slow

ROOT = Path(__file__).resolve().parent.parent
NODE = "gossamer run examples/pipeline/worker.py pipeline --no-discovery --listen 127.0.0.1:0 --json"
SERVERS = {  # the long timeouts keep them from replacing a worker that the test has frozen
    "uvicorn": "uvicorn --app-dir examples/pipeline app:app --workers 2 --fd {fd} --timeout-worker-healthcheck 300",
    "gunicorn": "gunicorn --pythonpath examples/pipeline app:app --workers 2 --preload --bind fd://{fd} "
    "--worker-class uvicorn_worker.UvicornWorker --timeout 300",
}
DJANGO = """
import os

import views
from django.conf import settings
from django.core.wsgi import get_wsgi_application
from django.urls import path

settings.configure(ROOT_URLCONF=__name__, ALLOWED_HOSTS=["127.0.0.1"])
urlpatterns = [path("documents", views.upload), path("documents/<id>", views.status)]
application = get_wsgi_application()
views.client.tasks(limit=1)  # the workers inherit a client that is connected
os.register_at_fork(after_in_child=lambda: os.write(1, b"Started server process [%d]\\n" % os.getpid()))
"""
TEXT = b"Green tea is green. Really.\n\n<b>Black</b> tea is black."
PARAGRAPHS = [
    {"summary": "Green tea is green.", "keywords": ["green", "really"]},
    {"summary": "<b>Black</b> tea is black.", "keywords": ["black"]},
]


class Site:
    """A node and a web server. Every wait is for an event; the test's own timeout is the bound."""

    def __init__(self, folder: Path, cleanup: contextlib.ExitStack) -> None:
        self.cleanup, self.port = cleanup, 0
        self.cwd = ROOT
        self.variables = {name: value for name, value in os.environ.items() if not name.startswith("GOSSAMER_")}
        self.variables |= {"PYTHONPATH": str(ROOT), "XDG_STATE_HOME": str(folder), "XDG_RUNTIME_DIR": str(folder)}

    def start(self, command: str, *fds: int, output: IO[str] | int = subprocess.PIPE) -> subprocess.Popen[str]:
        process = subprocess.Popen(
            [sys.executable, "-m", *command.split()],
            cwd=self.cwd,
            env=self.variables,
            stdout=output,
            stderr=subprocess.STDOUT,
            text=True,
            pass_fds=fds,
            start_new_session=True,
        )
        self.cleanup.callback(kill, process)
        return process

    def start_node(self) -> subprocess.Popen[str]:
        node = self.start(NODE)
        read_until(node, '"ready"')
        return node

    def start_server(self, command: str, ready: str = "Application startup complete") -> list[int]:
        """Return the process ids of its workers."""
        with socket.create_server(("127.0.0.1", 0)) as listener:
            self.port = listener.getsockname()[1]
            server = self.start(command.format(fd=listener.fileno()), listener.fileno())
        output = read_until(server, ready, times=2)
        return [int(each) for each in re.findall(r"Started server process \[(\d+)\]", output)]

    def gossamer(self, *arguments: str) -> Any:
        command = [sys.executable, "-m", "gossamer", *arguments, "--json"]
        return json.loads(subprocess.check_output(command, cwd=ROOT, env=self.variables))

    def members(self) -> list[tuple[str, str]]:
        return [(each["id"], each["state"]) for each in self.gossamer("members")]

    @contextlib.contextmanager
    def open(self, path: str, body: bytes | None, headers: dict[str, str]) -> Iterator[http.client.HTTPResponse]:
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", self.port)) as connection:
            connection.request("GET" if body is None else "POST", path, body, headers)
            with connection.getresponse() as response:
                yield response

    def request(self, path: str, body: bytes | None = None, headers: dict[str, str] | None = None) -> tuple[int, Any]:
        with self.open(path, body, headers or {}) as response:
            return response.status, json.loads(response.read() or "null")

    def upload(self, data: bytes, key: str) -> tuple[int, Any]:
        return self.request("/documents?name=tea.txt", data, {"Idempotency-Key": key})

    def approve(self, id: str, is_approved: bool) -> int:
        body = json.dumps({"is_approved": is_approved}).encode()
        return self.request(f"/documents/{id}/approval", body, {"Content-Type": "application/json"})[0]

    def events(self, id: str, after: int | None = None, until: str | None = None) -> list[dict[str, Any]]:
        """Read the stream to its end, or hang up at the state ``until``. Each event gets its SSE ``id``."""
        found, fields = [], {}
        headers = {} if after is None else {"Last-Event-ID": str(after)}
        with self.open(f"/documents/{id}/events", None, headers) as response:
            assert response.status == 200 and response.headers.get_content_type() == "text/event-stream"
            for line in response:
                name, _, value = line.decode().strip().partition(": ")
                fields[name] = value
                if not line.strip() and "data" in fields and fields.get("event") != "end":
                    found.append({**json.loads(fields.pop("data")), "id": int(fields.pop("id"))})
                    if found[-1]["state"] == until:
                        return found
        assert fields["event"] == "end"
        return found


def read_until(process: subprocess.Popen[str], wanted: str, times: int = 1) -> str:
    assert process.stdout is not None
    output = ""
    while output.count(wanted) < times:
        line = process.stdout.readline()
        assert line, f"{process.args!r} has ended:\n{output}"
        output += line
    return output


def kill(process: subprocess.Popen[str]) -> None:
    """End it with its workers, and print the rest of its output for the report of a failed test."""
    if process.returncode is None:
        os.killpg(process.pid, signal.SIGKILL)
        print(process.communicate()[0] or "")


@contextlib.contextmanager
def frozen(pid: int) -> Iterator[None]:
    """Meanwhile the other worker gets every request."""
    os.kill(pid, signal.SIGSTOP)
    try:
        yield
    finally:
        os.kill(pid, signal.SIGCONT)


@pytest.fixture
def site(tmp_path: Path) -> Iterator[Site]:
    with contextlib.ExitStack() as cleanup:
        yield Site(tmp_path, cleanup)


@pytest.mark.parametrize("server", SERVERS)
def test_a_document_is_uploaded_followed_and_approved(site: Site, server: str) -> None:
    node = site.start_node()
    members = site.members()
    one, other = site.start_server(SERVERS[server])

    with frozen(other):
        code, answer = site.upload(TEXT, key="first")
        assert code == 202, answer
        id = answer["id"]
        before = site.events(id, until="waiting_input")
    assert [each["progress"] for each in before if each["text"].endswith("paragraphs")][-1] == 1.0
    assert before[-1]["question"] == "Publish this report?" and before[-1]["value"]["paragraphs"] == PARAGRAPHS
    assert site.request(f"/documents/{id}/report")[0] == 409

    kill(node)
    site.start_node()

    with frozen(one):  # the other worker has not seen this document
        assert site.upload(TEXT, key="first") == (202, {"id": id})
        assert site.approve(id, True) == 204
        after = site.events(id, after=before[-1]["id"])
    assert [each["id"] for each in before + after] == list(range(1, len(before + after) + 1))
    assert after[-1]["state"] == "completed"

    with frozen(other):  # this one has lost its connection with the node
        report = {"name": "tea.txt", "paragraphs": PARAGRAPHS, "is_published": True}
        assert site.request(f"/documents/{id}/report") == (200, report)
    assert site.approve(id, False) == 409

    tasks = site.gossamer("task", "list")
    assert sorted(each["name"] for each in tasks) == ["document", "paragraph", "paragraph"]
    assert len(members) == 1 and site.members() == members

    child = next(each["id"] for each in tasks if each["name"] == "paragraph")
    assert site.request(f"/documents/{child}/events")[0] == site.request("/documents/unknown/events")[0] == 404
    assert site.upload(b"Another text.", key="first")[0] == 409
    assert site.upload(b"x" * 1_000_001, key="large")[0] == 413
    last = site.events(site.upload(b"\xff\xfe", key="binary")[1]["id"])[-1]
    assert last["state"] == "failed" and "UTF-8" in last["text"]

    rejected = site.upload(b"Not this one.", key="second")[1]["id"]
    site.events(rejected, until="waiting_input")
    assert site.approve(rejected, False) == 204
    assert site.events(rejected)[-1]["value"]["is_published"] is False


def save_code_of_the_page(folder: Path, page: str = "docs/guides/web-apps.md") -> None:
    for kind, text in blocks(page):
        if kind == "python":
            (folder / text.split("\n")[0].removeprefix("# ")).write_text(on_loopback(text), encoding="utf-8")


def on_loopback(code: str, **options: str) -> str:
    """Keep the nodes that clients in ``code`` start away from the network."""
    return code.replace("node=True", f"node={ {'discovery': False, 'listen': '127.0.0.1:0', **options} }")


def test_the_fastapi_code_of_the_page(site: Site, tmp_path: Path) -> None:
    save_code_of_the_page(tmp_path)
    site.start_server(f"uvicorn --app-dir {tmp_path} api:app --workers 2 --fd {{fd}} --timeout-worker-healthcheck 300")
    site.start_node()  # after the app
    id = site.upload(TEXT, key="first")[1]["id"]
    events = site.events(id, until="waiting_input")
    assert events[-1]["value"]["paragraphs"] == PARAGRAPHS
    assert site.events(id, after=2, until="waiting_input") == events[2:]
    assert site.request("/documents/unknown/events")[0] == 404


async def test_the_fastapi_code_of_the_page_sends_bytes(tmp_path: Path) -> None:
    from fastapi.encoders import jsonable_encoder

    async def events(after: int) -> Any:
        yield TaskEvent(1, "completed", 1.0, 1, "", value={"image": b"\x89PNG"})

    save_code_of_the_page(tmp_path)
    view = runpy.run_path(str(tmp_path / "api.py"))["events"]
    sent, _ = [each async for each in view(SimpleNamespace(id="a", events=events))]
    assert jsonable_encoder(sent.data)["value"] == {"image": "iVBORw=="}


def test_the_django_code_of_the_page(site: Site, tmp_path: Path) -> None:
    save_code_of_the_page(tmp_path)
    (tmp_path / "mysite.py").write_text(DJANGO)
    site.start_node()
    members = site.members()
    command = f"gunicorn --pythonpath {tmp_path} mysite --workers 2 --preload --bind fd://{{fd}} --timeout 300"
    one, other = site.start_server(command, ready="Started server process")
    form = (
        b'--part\r\nContent-Disposition: form-data; name="key"\r\n\r\nfirst\r\n'
        b'--part\r\nContent-Disposition: form-data; name="file"; filename="tea.txt"\r\n\r\n%s\r\n--part--\r\n' % TEXT
    )
    headers = {"Content-Type": "multipart/form-data; boundary=part"}

    with frozen(other):
        code, answer = site.request("/documents", form, headers)
    with frozen(one):
        assert code == 202 and site.request("/documents", form, headers) == (202, answer)
    id = answer["id"]
    watch = site.start(f"gossamer task watch {id} --json")
    read_until(watch, "waiting_input")
    site.gossamer("task", "answer", id, "true")
    read_until(watch, '"state": "completed"')

    report = {"name": "tea.txt", "paragraphs": PARAGRAPHS, "is_published": True}
    assert site.request(f"/documents/{id}") == (200, {"state": "completed", "progress": 1.0, "result": report})
    with site.open("/documents/unknown", None, {}) as response:
        assert response.status == 404
    assert site.members() == members
