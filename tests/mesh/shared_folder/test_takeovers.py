"""Real servers and commands share a directory while its host is killed or ends. The ledger is in the test."""

import collections
import contextlib
import http.client
import itertools
import os
import shutil
import signal
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from random import Random

import pytest

from gossamer import Client, MeshUnreachable, Node, SpaceReadOnly
from gossamer.mesh.control.errors import ControlError
from gossamer.mesh.control.machine.connection import Client as Control
from tests.lan.lan import eventually, free_ports
from tests.lan.test_kills import small_disk  # noqa: F401 - a fixture
from tests.mesh.shared_folder.ledger_app import SECRET, Entry, open_client
from tests.test_web_apps import ROOT, Site, frozen, kill, read_until

ENDS = int(os.environ.get("GOSSAMER_KILLS", "4"))  # of the host, in each test
HANGS_S = 240
SERVERS = {
    # If a worker is killed during its health check, uvicorn replaces none until that timeout.
    "uvicorn": "uvicorn --factory ledger_app:fastapi_app --workers 4 --port {port} --timeout-worker-healthcheck 20",
    "gunicorn": "gunicorn ledger_app:flask_app() --workers 4 --preload --max-requests 60 --max-requests-jitter 30 "
    "--bind 127.0.0.1:{port} --timeout 300",
    "flask": "flask --app ledger_app:flask_app run --reload --port {port} --exclude-patterns " + f"{ROOT}*",
}

pytestmark = [pytest.mark.slow, pytest.mark.posix, pytest.mark.timeout(120 + 20 * ENDS)]


class Ledger:
    """The labels that were sent, and the ids of those that were acknowledged."""

    def __init__(self):
        self.sent = []
        self.acknowledged = {}
        self._numbers = itertools.count()

    def new_label(self):
        label = f"label-{next(self._numbers)}"
        self.sent.append(label)
        return label

    def check(self, entries, totals):
        stored = collections.Counter(entry.label for entry in entries.values())
        assert [label for label, count in stored.items() if count > 1] == []
        assert stored.keys() <= set(self.sent)
        assert [label for label, id in self.acknowledged.items() if id not in entries] == []
        # A killed request may have made only its first writes.
        edits = totals["edits"].plain + totals["edits"].counter
        assert len(self.acknowledged) <= totals["batches"].counter <= edits <= len(stored)


class App:
    """A folder with the app, and a member with a second data directory."""

    def __init__(self, folder, cleanup):
        self.folder = folder
        self.data = folder / "data"
        self.ledger = Ledger()
        self.is_ending = threading.Event()
        self.site = Site(folder, cleanup)
        self.site.cwd = folder
        self.log = cleanup.enter_context((folder / "log.txt").open("w"))
        shutil.copy(Path(__file__).with_name("ledger_app.py"), folder)
        member = Node(data=folder / "second", secret=SECRET, discovery=False, listen="127.0.0.1:0")
        self.member = cleanup.enter_context(member)
        self.member.table("totals", Entry).update({"edits": Entry(), "batches": Entry()})
        self.site.variables["MEMBER"] = self.member.addresses[0]

    def host(self):
        """The id of the process that runs the node now, or None."""
        with contextlib.suppress(ControlError), Control(self.data) as control:
            return control.ask("status")["pid"]

    def wait_for_writes(self, threads, count):
        wanted = len(self.ledger.acknowledged) + count
        eventually(lambda: len(self.ledger.acknowledged) >= wanted or any(it.done() for it in threads), HANGS_S)

    def end_hosts(self, threads, end_normally):
        rng = Random(1)
        ended = []
        while len(ended) < ENDS and not any(thread.done() for thread in threads):
            self.wait_for_writes(threads, rng.randrange(1, 15))
            if (host := self.host()) is None:
                continue
            with contextlib.suppress(ProcessLookupError):
                if len(ended) % 2 or host in ended:  # a reloader that has just started misses a change
                    end_normally(host)
                else:
                    os.kill(host, signal.SIGKILL)
                ended += {host} - set(ended)
        self.wait_for_writes(threads, 10)

    @contextlib.contextmanager
    def running(self, work, count):
        with ThreadPoolExecutor(count) as pool:
            threads = [pool.submit(work) for _ in range(count)]
            try:
                yield threads
            finally:
                self.is_ending.set()
        for thread in threads:
            thread.result()

    def check(self):
        errors = self.folder / "errors.txt"
        assert not errors.exists(), errors.read_text()
        with open_client(self.data, self.member.addresses) as client:
            entries, totals = dict(client.table("entries", Entry).items()), dict(client.table("totals", Entry).items())
            self.ledger.check(entries, totals)
            eventually(lambda: self.member.table("entries", Entry) == entries, HANGS_S)
            eventually(lambda: self.member.table("totals", Entry) == totals, HANGS_S)
        print(f"{len(self.ledger.acknowledged)} of {len(self.ledger.sent)} requests were acknowledged")


@pytest.fixture
def app(own_mesh, tmp_path):
    with contextlib.ExitStack() as cleanup:
        cleanup.callback(lambda: print((tmp_path / "log.txt").read_text(errors="replace")[-3000:]))
        yield App(tmp_path, cleanup)


def request(port, method, path):
    """The text of a success, or None if the request has met a process that was ending."""
    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=HANGS_S)
    with contextlib.suppress(ConnectionError, http.client.HTTPException), contextlib.closing(connection):
        connection.request(method, f"/{path}")
        response = connection.getresponse()
        text = response.read().decode()
        is_complete = response.getheader("Content-Length") is not None
        return text if response.status == 200 and is_complete else None


@pytest.mark.parametrize("server", SERVERS)
def test_no_write_of_a_server_is_lost_or_doubled_and_no_call_raises(app, server):
    (port,) = free_ports(1)
    servers = []
    restarting = threading.Lock()

    def browse():
        while not app.is_ending.is_set():
            with restarting:  # Flask's reloader ends when its child is killed
                if not servers or (server == "flask" and servers[-1].poll() is not None):
                    servers.append(app.site.start(SERVERS[server].format(port=port), output=app.log))
            label = app.ledger.new_label()
            if (id := request(port, "POST", label)) is None:
                app.is_ending.wait(0.05)
                continue
            app.ledger.acknowledged[label] = id
            assert request(port, "GET", id) in (label, None)

    def end_normally(host):
        if server == "flask":
            with (app.folder / "ledger_app.py").open("a") as code:
                code.write("# edited\n")
        else:
            os.kill(host, signal.SIGTERM)

    with app.running(browse, 6) as threads:
        app.end_hosts(threads, end_normally)

    last = servers[-1]
    os.killpg(last.pid, signal.SIGINT) if server == "flask" else last.terminate()
    last.wait()
    eventually(lambda: not runs_in_group(last.pid), HANGS_S)
    assert server == "flask" or not (app.data / "control.sock").exists()  # that reloader kills its child on Ctrl-C
    app.check()


def runs_in_group(group):
    rows = map(str.split, subprocess.check_output(["ps", "-A", "-o", "pgid=,stat="], text=True).splitlines())
    return any(int(pgid) == group and not state.startswith("Z") for pgid, state in rows)


def test_twenty_commands_at_once(app):
    def run_commands():
        while not app.is_ending.is_set():
            labels = [app.ledger.new_label() for _ in range(5)]
            command = app.site.start(f"ledger_app {' '.join(labels)}")
            for line in command.stdout:
                label, id = line.split()
                app.ledger.acknowledged[label] = id
            command.communicate()
            assert command.returncode in (0, -signal.SIGKILL)

    with app.running(run_commands, 20) as threads:
        app.end_hosts(threads, end_normally=lambda host: None)  # each command soon ends by itself
    app.check()


def test_a_short_command_delivers_its_writes_also_after_a_takeover(app):
    program = "import ledger_app as app; app.write('before'); print(flush=True); input(); app.write('after')"
    arguments = {"cwd": app.folder, "env": app.site.variables, "stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with contextlib.ExitStack() as host:
        host.enter_context(open_client(app.data, app.member.addresses))
        with subprocess.Popen([sys.executable, "-c", program], **arguments) as command:
            command.stdout.readline()
            host.close()
            command.communicate(b"\n")
    assert command.returncode == 0 and not (app.data / "control.sock").exists()
    assert sorted(entry.label for entry in app.member.table("entries", Entry).values()) == ["after", "before"]


def test_a_write_waits_for_a_suspended_host_and_takes_effect_once(app):
    host = app.site.start("gossamer up --data data --no-discovery --listen 127.0.0.1:0 --open")
    eventually(app.host, HANGS_S)
    options = {"data": app.data, "node": {"discovery": False, "listen": "127.0.0.1:0"}}
    with Client(**options, timeout=HANGS_S) as client, ThreadPoolExecutor(1) as pool:
        entries = client.table("entries", Entry)
        with frozen(host.pid):
            write = pool.submit(entries.add, Entry("waits"))
            impatient = Client(**options, timeout=7).blocking()  # longer than a client bears a silent node
            with pytest.raises(MeshUnreachable, match="suspended"):
                impatient.start()
            impatient.stop()
        assert [write.result()] == list(entries)
        kill(host)


def test_on_a_full_disk_a_process_takes_over_reads_and_frees_space_by_deletes(app, small_disk):  # noqa: F811
    app.data.symlink_to(small_disk)
    program = "import ledger_app as app; app.write('one'); print(flush=True); input()"
    arguments = {"cwd": app.folder, "env": app.site.variables, "stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen([sys.executable, "-c", program], **arguments) as host:
        host.stdout.readline()
        with open_client(app.data) as client:
            entries = client.table("entries", Entry)
            stored = [*entries]
            with pytest.raises(SpaceReadOnly):
                while True:
                    stored.append(entries.add(Entry(os.urandom(50_000).hex())))
            host.kill()
            host.wait()
            assert list(entries) == stored
            entries.clear()

            def accepts_writes():
                with contextlib.suppress(SpaceReadOnly):
                    return entries.add(Entry("new"))

            id, _ = eventually(accepts_writes, HANGS_S)
            assert list(entries) == [id]


IMPORT = "gossamer table import entries rows.csv --model ledger_app:Entry --data data --json"
ROWS = 20_000


def write_rows(app):
    (app.folder / "rows.csv").write_text("label\n" + "imported\n" * ROWS)


def test_commands_succeed_while_hosts_come_and_go(app):
    write_rows(app)

    def host_briefly():
        while not app.is_ending.is_set():
            with open_client(app.data):
                app.is_ending.wait(0.1)

    def run(command):
        done = app.site.start(command)
        output, _ = done.communicate()
        assert done.returncode == 0, output
        return output

    with open_client(app.data) as client:
        client.table("entries", Entry).add(Entry())
    with app.running(host_briefly, 1), ThreadPoolExecutor(2) as pool:
        list(pool.map(run, [IMPORT] * 2))
    with ThreadPoolExecutor(2) as pool:  # and with each other as the only hosts
        list(pool.map(run, [IMPORT] * 2))
    with open_client(app.data) as client:
        assert len(client.table("entries", Entry)) == 1 + 4 * ROWS


def test_commands_that_read_outlast_hosts_that_end_or_are_killed(app):
    with open_client(app.data) as client:
        client.table("entries", Entry).update({str(id): Entry("stored") for id in range(3000)})
    commands = ["table export entries", "export", "sql SELECT(label)FROM(entries) --csv"] * 4

    def host_briefly():
        program = "import os, ledger_app as app; app.client.blocking().start(); os._exit(0) if {} else None"
        for is_killed in itertools.takewhile(lambda _: not app.is_ending.is_set(), itertools.cycle([True, False])):
            subprocess.run([sys.executable, "-c", program.format(is_killed)], cwd=app.folder, check=True)
            with open_client(app.data):
                app.is_ending.wait(0.05)

    with app.running(host_briefly, 2):
        for command in commands:
            output, _ = (done := app.site.start(f"gossamer {command} --data data")).communicate()
            assert (done.returncode, output.count("stored")) == (0, 3000), output[-500:]


def test_a_host_ends_although_the_reader_of_an_export_pauses_and_a_watching_query_continues(app):
    with contextlib.ExitStack() as first:
        entries = first.enter_context(open_client(app.data)).table("entries", Entry)
        entries.update({str(id): Entry(os.urandom(500).hex()) for id in range(5000)})
        export = app.site.start("gossamer table export entries --data data")
        watch = app.site.start("gossamer sql SELECT(count(*))FROM(entries) --watch --json --data data")
        export.stdout.readline()
        read_until(watch, "5000")
    with open_client(app.data) as client:
        assert len(export.stdout.readlines()) == 5000
        client.table("entries", Entry).add(Entry())
        read_until(watch, "5001")


def test_an_import_into_a_stopped_directory_finishes_after_ctrl_c(app):
    write_rows(app)
    with open_client(app.data):
        pass
    command = app.site.start(IMPORT)
    eventually(app.host, HANGS_S)
    with Control(app.data) as control:
        eventually(lambda: "entries" in str(control.ask("keys", space="main")), HANGS_S)
    command.send_signal(signal.SIGINT)
    command.communicate()
    with open_client(app.data) as client:
        assert len(client.table("entries", Entry)) == ROWS


def test_the_host_of_a_deleted_directory_leaves_the_socket_of_the_new_one(app):
    with open_client(app.data):
        shutil.rmtree(app.data)
        app.site.start("gossamer up --data data --no-discovery --listen 127.0.0.1:0")
        eventually(app.host, HANGS_S)
    assert app.host()


PROGRAMS = {
    "a child takes over from the parent that forked it": """
app.write("parent")
parent_runs, open_end = os.pipe()
if os.fork():
    app.write("parent, later")
    os.kill(os.getpid(), signal.SIGKILL)
os.close(open_end)
os.read(parent_runs, 1)
app.write("child")
""",
    "functions write at the exit": """
atexit.register(app.write, "exit")
app.write("main")
threading.Thread(target=lambda: (threading.main_thread().join(), app.write("thread"))).start()
""",
    "threads still follow a query at the exit": """
app.write("one"), app.write("two"), app.write("three")
for is_daemon in (True, False):
    rows = app.client.blocking().live("SELECT count(*) FROM entries")
    threading.Thread(target=list, args=[rows], daemon=is_daemon).start()
""",
    "a daemon thread follows a query at the exit": """
app.write("one"), app.write("two"), app.write("three")
rows = app.client.blocking().live("SELECT count(*) FROM entries")
threading.Thread(target=list, args=[rows], daemon=True).start()
""",
    "processes of a pool": """
app.client.blocking().start()
with multiprocessing.get_context("fork").Pool(3) as pool:
    pool.map(app.write, "abc")
""",
}


@pytest.mark.parametrize("name", PROGRAMS)
def test_a_program_stores_three_records_and_leaves_no_socket(app, name):
    program = "import atexit, multiprocessing, os, signal, threading, ledger_app as app\n" + PROGRAMS[name]
    command = [sys.executable, "-W", "ignore::DeprecationWarning", "-c", program]
    done = subprocess.run(command, cwd=app.folder, env=app.site.variables, capture_output=True, text=True, check=False)
    assert done.stderr == ""
    assert not (app.data / "control.sock").exists()
    with open_client(app.data) as client:
        assert len(client.table("entries", Entry)) == 3
