"""The program that runs one cluster's workers on one machine: ``python workers.py SCRATCH WORKING_FOLDER``.

It reads a ``Launch`` from standard input, and prints "ready" with its scratch folder and its ``Division`` when all
workers run. All other output goes to standard error. Each worker imports this file again, so only functions of the main
process import a part of gossamer.

It ends with its connection to the scheduler, and its ``ProcessTree`` then ends the workers. The mesh's view of the
caller plays no part: a caller that is busy for some seconds counts as down there, and would lose its data.
"""

import asyncio
import faulthandler
import io
import json
import logging
import os
import pickle
import re
import shutil
import signal
import ssl
import sys
import traceback
from collections.abc import Callable
from contextlib import suppress
from contextvars import ContextVar
from importlib.util import module_from_spec, spec_from_file_location
from pathlib import Path
from tempfile import mkdtemp
from typing import TYPE_CHECKING, Any, NamedTuple, NoReturn

import dask.config
import distributed  # its internals are looked up at their use, so that the caller can check them first
import msgpack
import psutil
from dask.system import CPU_COUNT
from distributed import Nanny, Security, WorkerPlugin
from distributed.comm import connect

if TYPE_CHECKING:
    from gossamer.mesh.integrations.dask.budget import Division
    from gossamer.mesh.integrations.dask.working_folder import WorkingFolder

CRASH_TOPIC = "gossamer-crash"
SLOW_TRANSFER_TOPIC = "gossamer-slow-transfer"
PROBE_HANDLER = "gossamer_probe"
REFUSAL_HANDLER = "gossamer-refusal"
EXISTS_HANDLER = "gossamer_exists"
PACKAGES_HANDLER = "gossamer_packages"
FILES_ANNOTATION = "gossamer-files"  # the item has a file system of the caller
LOCAL_FILE_SYSTEMS = re.compile(rb"fsspec\.implementations\.(local|arrow)")  # a pickle names the module of each class
SLOW_TRANSFER_S = 3.0
RUNNING_STATES = ("executing", "long-running", "cancelled", "resumed")  # a cancel does not stop an item


class Launch(NamedTuple):
    machine: str
    name: str
    scheduler: str
    host: str
    ports: str
    budget: dict[str, Any]
    size: dict[str, Any]
    security: dict[str, Any]
    settings: list[bytes]
    ignore_versions: list[str]
    sources: bytes  # a ZIP archive
    unsupported: str  # the error if Dask's workers lack the handler that ``ItemLoader`` replaces


class Folders(NamedTuple):
    scratch: Path  # for Dask's own files
    working: WorkingFolder


class PromptOutput(WorkerPlugin):
    """Makes a worker write each line at once and in one piece, and a traceback when it crashes."""

    def setup(self, worker: object) -> None:
        for stream in (sys.stdout, sys.stderr):
            if isinstance(stream, io.TextIOWrapper):
                stream.reconfigure(encoding="utf-8", errors="replace", line_buffering=True, write_through=False)
        faulthandler.enable(all_threads=False)

    def transition(self, key: object, start: str, finish: str, **details: object) -> None:
        if start in RUNNING_STATES:  # the item's last line may have no end
            sys.stdout.flush()
            sys.stderr.flush()


class Refused(BaseException):
    """Ends an item that this machine must not run. Code that falls back on any ``Exception`` would continue."""


def load_sibling(name: str) -> Any:
    """The caller's modules come first on a worker's path, and may include a part of a gossamer checkout."""
    spec = spec_from_file_location(f"gossamer_{name}", Path(__file__).with_name(f"{name}.py"))
    assert spec is not None and spec.loader is not None
    module = module_from_spec(spec)
    spec.loader.exec_module(module)
    return module


class Refusals(WorkerPlugin):
    """Gives an item back to the scheduler if a guard finds that it would go wrong here. See ``placement.py``."""

    def __init__(self, machine: str, packages: dict[str, Any], working: Path) -> None:
        self._machine = machine
        self._packages = packages
        self._working = working
        # Each is a topic and a problem. They are recorded, since an item may catch ``Refused``, as joblib's do.
        self._of_items: dict[object, tuple[str, str]] = {}
        self._of_all: tuple[str, str] | None = None

    def setup(self, worker: Any) -> None:
        self._worker = worker
        self._execute = worker.execute
        worker.execute = self._execute_unless_refused
        self._executing: ContextVar[object] = ContextVar("executing", default=None)
        logging.getLogger("distributed.worker").addFilter(lambda _: self._executing.get() not in self._of_items)

        self._files = load_sibling("file_guard").FileGuard(self._has_files_of_caller, self._caller_has, self._refuse)
        distributed.versions.get_versions()  # it imports NumPy and pandas, which must not count as the job's imports
        guard = load_sibling("import_guard").ImportGuard
        guard(self._packages, self._working, lambda: self._current_key() is not None, self._refuse).install()

    def load(self, pickled: bytes, buffers: list[memoryview], message: dict[str, Any]) -> bool:
        """Unpickle an item into its ``message``. Return False if it was given back instead."""
        key = message["key"]
        if LOCAL_FILE_SYSTEMS.search(pickled):
            message["annotations"] = {**(message["annotations"] or {}), FILES_ANNOTATION: True}
        try:
            with distributed.utils.set_thread_state(key=key):
                message["run_spec"] = pickle.loads(pickled, buffers=buffers)
        except BaseException:
            if key not in self._of_items:
                raise
        if self._report(key, message["run_id"]):
            self._worker.batched_send({"op": "reschedule", "key": key, "stimulus_id": message["stimulus_id"]})
            return False
        return True

    async def _execute_unless_refused(self, key: object, *, stimulus_id: str) -> Any:
        task = self._worker.state.tasks[key]
        if FILES_ANNOTATION in (task.annotations or ()):
            self._files.install()
        self._executing.set(key)
        outcome = None if self._of_all else await self._execute(key, stimulus_id=stimulus_id)
        if self._report(key, task.run_id):
            return distributed.worker_state_machine.RescheduleEvent(key=key, stimulus_id=stimulus_id)
        return outcome

    def _report(self, key: object, run_id: int) -> bool:
        """Return whether the item is refused, and if so, send the reason."""
        refusal = self._of_items.pop(key, self._of_all)
        if refusal is None:
            return False
        topic, problem = refusal
        reason = f"{self._machine} {problem}"
        self._worker.batched_send(
            {"op": REFUSAL_HANDLER, "key": key, "run_id": run_id, "topic": topic, "reason": reason}
        )
        return True

    def _refuse(self, topic: str, problem: str) -> None:
        if getattr(distributed.utils.thread_state, "actor", False):  # a call of an actor cannot move
            raise RuntimeError(f"{self._machine} {problem}")
        if (key := self._current_key()) is not None:
            self._of_items.setdefault(key, (topic, problem))
            raise Refused(f"{self._machine} {problem}")
        # Data that arrives, or a thread of an item, imports the package. An error could break the worker's
        # connections, so the import happens, and from now on any item could use it.
        self._of_all = self._of_all or (topic, problem)

    def _current_key(self) -> object:
        return getattr(distributed.utils.thread_state, "key", None)

    def _has_files_of_caller(self) -> bool:
        task = self._worker.state.tasks.get(self._current_key())
        return task is not None and FILES_ANNOTATION in (task.annotations or ())

    def _caller_has(self, path: str) -> bool:
        return bool(
            distributed.utils.sync(self._worker.loop, getattr(self._worker.scheduler, EXISTS_HANDLER), path=path)
        )


class ItemLoader(WorkerPlugin):
    """Unpickles each item, and fails only that item if it cannot. See ``scheduler.py``."""

    def __init__(self, machine: str, unsupported: str, refusals: Refusals) -> None:
        self._machine = machine
        self._refusals = refusals
        self._unsupported = unsupported

    def setup(self, worker: Any) -> None:
        if "compute-task" not in getattr(worker, "stream_handlers", ()):
            raise RuntimeError(self._unsupported)
        self._worker = worker
        self._compute = worker.stream_handlers["compute-task"]
        worker.stream_handlers["compute-task"] = self._on_item

    def _on_item(self, pickled_item: tuple[bytes, list[memoryview]] | None = None, **message: Any) -> None:
        if pickled_item is not None:
            try:
                if not self._refusals.load(*pickled_item, message):
                    return
            except (Exception, SystemExit) as cause:  # noqa: BLE001 - importing runs the user's code
                self._fail(message, cause)
                return
        self._compute(**message)

    def _fail(self, message: dict[str, Any], cause: BaseException) -> None:
        error = RuntimeError(
            f"{self._machine} cannot load this item: {type(cause).__name__}: {cause}; "
            "install the job's packages and the files that they need there, and give your own an __init__.py"
        )
        ids = {name: message[name] for name in ("key", "run_id", "stimulus_id")}
        failure = distributed.core.error_message(error)
        self._worker.batched_send({"op": "task-erred", "thread": None, "startstops": [], **ids, **failure})


class ErrorNotes(WorkerPlugin):
    """Names the machine in a note of each error that depends on it. The error's class and text stay the same."""

    def __init__(self, machine: str) -> None:
        self._machine = machine

    def setup(self, worker: Any) -> None:
        self._worker = worker
        pack = distributed.worker.error_message

        def pack_with_note(error: BaseException, *arguments: Any, **options: Any) -> Any:
            self._add_note(error)
            return pack(error, *arguments, **options)

        # A plugin's hooks are too late for a note, since the worker has pickled the error by then.
        distributed.worker.error_message = pack_with_note

    def transition(self, key: object, start: str, finish: str, **details: object) -> None:
        """joblib catches the error of its function, and returns it as the item's result."""
        if start in RUNNING_STATES and finish == "memory":
            kind = self._worker.state.tasks[key].type
            if getattr(kind, "__name__", "") == "_ExceptionWithTraceback":
                self._add_note(getattr(self._worker.data[key], "exc", None))

    def _add_note(self, error: object) -> None:
        if not isinstance(error, OSError | ImportError | MemoryError):
            return
        if any(str(note).startswith("Raised on ") for note in getattr(error, "__notes__", ())):
            return  # an item has passed on the error of another
        note = f"Raised on {self._machine}."
        if isinstance(error, FileNotFoundError):
            note += " Workers get only the caller's Python files: send the data, or use a path on shared storage."
        with suppress(AttributeError, TypeError):  # the class may be frozen
            error.add_note(note)


class SlowTransfers(WorkerPlugin):
    """Reports each transfer from another worker that is slow or fails. See ``reachability.py``."""

    def setup(self, worker: Any) -> None:
        self._worker = worker
        self._fetch = worker.gather_dep
        worker.gather_dep = self._fetch_and_report
        worker.handlers[PROBE_HANDLER] = self._probe

    async def _fetch_and_report(self, worker: str, *arguments: Any, **options: Any) -> Any:
        timer = asyncio.get_running_loop().call_later(SLOW_TRANSFER_S, self._report, worker)
        try:
            outcome = await self._fetch(worker, *arguments, **options)
        finally:
            timer.cancel()
        if isinstance(outcome, distributed.worker_state_machine.GatherDepNetworkFailureEvent):
            self._report(worker)
        return outcome

    def _report(self, holder: str) -> None:
        self._worker.log_event(SLOW_TRANSFER_TOPIC, {"fetcher": self._worker.address, "holder": holder})

    async def _probe(self, host: str, port: int, timeout_s: float) -> bool:
        try:
            _, writer = await asyncio.wait_for(asyncio.open_connection(host, port), timeout_s)
        except OSError:
            return False
        writer.close()
        return True


class RunningItems(WorkerPlugin):
    """Records a worker's running items in the first line of a file. A message might not leave before a crash."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._running: set[object] = set()

    def setup(self, worker: Any) -> None:
        self._address = worker.address
        self._file = self._path.open("wb", buffering=0)

    def transition(self, key: object, start: str, finish: str, **details: object) -> None:
        if finish == "executing":
            self._running.add(key)
        elif key in self._running and finish not in RUNNING_STATES:
            self._running.remove(key)
        else:
            return
        record = {"address": self._address, "running": [*map(repr, self._running)]}
        self._file.seek(0)
        self._file.write(json.dumps(record).encode() + b"\n")


class ReportingNanny(Nanny):
    """Reports what a dead worker was running, before it starts the next one. See ``acquittal.py``."""

    def __init__(self, scheduler: str, record_path: Path, plugins: list[WorkerPlugin], **options: Any) -> None:
        self._record_path = record_path
        self._instantiating = asyncio.Lock()
        record_path.unlink(missing_ok=True)  # that of a worker which has closed itself, and so has not crashed
        super().__init__(scheduler, plugins=[*plugins, RunningItems(record_path)], **options)

    async def instantiate(self) -> Any:
        with suppress(OSError, ValueError):  # no worker has run an item
            record = json.loads(self._record_path.read_bytes().partition(b"\n")[0])
            # If it was running nothing, all its items stay suspects. Otherwise it could crash forever.
            if record["running"]:
                self.log_event(CRASH_TOPIC, record)
        # Dask's wait for a worker that has crashed at once can consume the next one's start message.
        # That worker then counts as starting forever, and a restart hangs.
        async with self._instantiating:
            return await super().instantiate()

    async def kill(self, *arguments: Any, **options: Any) -> None:
        """End the subprocesses of the worker's items too. ``Client.restart`` calls this."""
        descendants = []
        if self.pid:
            with suppress(psutil.Error):
                descendants = psutil.Process(self.pid).children(recursive=True)
        try:
            await super().kill(*arguments, **options)
        finally:
            for process in descendants:
                with suppress(psutil.Error):
                    process.kill()


def clearing_errors(method: Callable[..., Any]) -> Callable[..., Any]:
    def call(*arguments: Any, **options: Any) -> Any:
        try:
            return method(*arguments, **options)
        except OSError as error:
            if not isinstance(error, ssl.SSLError):
                # Python has no function that clears the queue, but does so whenever it raises an ``SSLError``.
                with suppress(ssl.SSLError):
                    ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).set_ciphers("no-such-cipher")
            raise

    return call


class TlsSocket(ssl.SSLSocket):
    """Clears OpenSSL's error queue after an error of the system, such as a broken pipe.

    Python leaves that error in the thread's queue (seen with OpenSSL 3.6), and raises it again for healthy sockets.
    So a worker that ends could break the scheduler's other connections.
    """

    do_handshake = clearing_errors(ssl.SSLSocket.do_handshake)
    read = clearing_errors(ssl.SSLSocket.read)
    send = clearing_errors(ssl.SSLSocket.send)


class ClusterSecurity(Security):
    """Makes each connection a ``TlsSocket``, in workers and in the caller."""

    def get_connection_args(self, role: str) -> dict[str, Any]:
        arguments = super().get_connection_args(role)
        arguments["ssl_context"].sslsocket_class = TlsSocket
        return arguments

    def get_listen_args(self, role: str) -> dict[str, Any]:
        arguments = super().get_listen_args(role)
        arguments["ssl_context"].sslsocket_class = TlsSocket
        return arguments


def show_memory_restarts() -> None:
    """Print the one warning that ``silence_logs`` should not hide. Without it, such a worker seems to crash."""
    handler = logging.StreamHandler()
    handler.setFormatter(logging.Formatter("%(message)s Use smaller items, or a larger MeshCluster(memory_limit=...)."))
    logging.getLogger("distributed.nanny.memory").addHandler(handler)


async def start_nanny(
    launch: Launch, folders: Folders, packages: dict[str, Any], number: int, share: dict[str, Any]
) -> Nanny:
    machine = f"{launch.machine} ({launch.host})"  # two machines can have the same name
    refusals = Refusals(machine, packages, folders.working.path)
    loader = ItemLoader(machine, launch.unsupported, refusals)
    return await ReportingNanny(
        launch.scheduler,
        folders.scratch / f"running-{number}",
        name=f"{launch.name}-{number}",
        plugins=[PromptOutput(), loader, ErrorNotes(machine), SlowTransfers(), refusals],
        host=launch.host,
        port=launch.ports,
        worker_port=launch.ports,
        security=ClusterSecurity(**launch.security),
        dashboard_address="127.0.0.1:0",  # a worker serves HTTP even without a dashboard
        local_directory=str(folders.scratch),
        silence_logs=logging.ERROR,
        **share,
    )


def divide_machine(launch: Launch) -> tuple[Division, list[dict[str, Any]]]:
    """Return the division of the budget, and the options of each nanny that follow from it."""
    from gossamer.mesh.integrations.dask.budget import Budget, Hardware, WorkerSize, divide, parse_resources

    budget = Budget(**launch.budget)
    division = divide(budget, Hardware(CPU_COUNT, distributed.system.MEMORY_LIMIT), WorkerSize(**launch.size))
    of_machine = parse_resources(budget.resources)
    configured = dask.config.get("distributed.worker.resources")
    of_each = {name: amount for name, amount in configured.items() if name not in of_machine}
    share = {"nthreads": division.threads, "memory_limit": division.memory_bytes, "resources": of_each}
    # Dask counts a resource for each worker that has it, so only the first gets those of the machine.
    first = share | {"resources": of_each | of_machine}
    return division, [first, *[share] * (division.workers - 1)]


async def agree_on_packages(launch: Launch, folders: Folders, scheduler: Any) -> dict[str, Any]:
    """Return the packages with which workers compare theirs."""
    from gossamer.mesh.integrations.dask.packages import list_packages

    own = list_packages(launch.machine, launch.ignore_versions, folders.working.path)
    await scheduler.write({"op": PACKAGES_HANDLER, "packages": {module: [*package] for module, package in own.items()}})
    return dict(await scheduler.read())


async def run_workers(launch: Launch, folders: Folders, ready_descriptor: int) -> None:
    lifeline = await connect(launch.scheduler, **ClusterSecurity(**launch.security).get_connection_args("worker"))
    packages = await agree_on_packages(launch, folders, lifeline)
    # The scheduler writes no more to this connection, and TCP keepalive ends it if the caller's machine fails.
    reading = asyncio.ensure_future(lifeline.read())
    reading.add_done_callback(lambda _: end(folders))

    show_memory_restarts()
    division, shares = divide_machine(launch)

    async def keep_replacing(number: int, nanny: Nanny) -> None:
        """A nanny replaces a worker that crashes, but ends with one that closes itself after an error."""
        while True:
            await nanny.finished()
            nanny = await start_nanny(launch, folders, packages, number, shares[number])

    nannies = await asyncio.gather(
        *(start_nanny(launch, folders, packages, number, share) for number, share in enumerate(shares))
    )
    os.write(ready_descriptor, b"\nready " + json.dumps([str(folders.scratch), division]).encode() + b"\n")
    await asyncio.gather(*(keep_replacing(number, nanny) for number, nanny in enumerate(nannies)))


def apply_settings(settings: list[bytes]) -> None:
    """Nannies pass the configuration of this process to their workers."""
    for setting in settings:
        try:
            dask.config.update(dask.config.config, pickle.loads(setting))
        except Exception as error:  # noqa: BLE001 - importing runs the user's code
            print(f"a Dask setting of the caller cannot be loaded, and is ignored: {error!r}", file=sys.stderr)


def end(folders: Folders) -> NoReturn:
    """Exit at once, since Dask's own shutdown waits for running items."""
    # A node that was killed cannot remove the folders.
    shutil.rmtree(folders.scratch, ignore_errors=True)
    folders.working.remove_code()
    os._exit(0)


def choose_scratch(default: Path) -> Path:
    """Return a new folder in this machine's ``temporary-directory``, or ``default`` if it has none that works."""
    parent = dask.config.get("temporary-directory", None)
    if not parent:
        return default
    try:
        Path(parent).mkdir(parents=True, exist_ok=True)
        scratch = Path(mkdtemp(prefix="gossamer-dask-", dir=parent)).resolve()
    except OSError as error:
        print(f"temporary-directory cannot be used, so workers spill to {default}: {error}", file=sys.stderr)
        return default
    default.rmdir()  # a node that is killed could not remove it
    return scratch


def main(scratch: Path, working: Path) -> None:
    from gossamer.mesh.integrations.dask.working_folder import WorkingFolder

    launch = Launch(**msgpack.unpackb(sys.stdin.buffer.read()))
    folders = Folders(choose_scratch(scratch), WorkingFolder(working, launch.sources))
    signal.signal(signal.SIGTERM, lambda *_: end(folders))
    ready_descriptor = os.dup(sys.stdout.fileno())
    os.dup2(sys.stderr.fileno(), sys.stdout.fileno())
    logging.getLogger("distributed").setLevel(logging.WARNING)
    try:
        folders.working.unpack()
        os.chdir(working)
        sys.path.insert(0, str(working))
        apply_settings(launch.settings)
        asyncio.new_event_loop().run_until_complete(run_workers(launch, folders, ready_descriptor))
    except Exception:  # noqa: BLE001 - the caller shows it
        traceback.print_exc()
    end(folders)


if __name__ == "__main__":
    main(*map(Path, sys.argv[1:]))
