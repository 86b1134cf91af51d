"""The blocking client of the control socket, for commands. It also finds the local node that a command addresses."""

import time
from collections.abc import Awaitable, Callable, Iterable, Iterator
from contextlib import ExitStack, closing, suppress
from functools import partial
from pathlib import Path
from typing import Any, Self, cast

from gossamer.mesh.base.own_mesh import pytest_run
from gossamer.mesh.control.errors import ConnectionLost, ControlError, NoNode, OutdatedNode, Refused, Unanswered
from gossamer.mesh.control.machine import data_directories
from gossamer.mesh.control.machine.socket_session import LENGTH, SocketSession, frame
from gossamer.mesh.control.session import Channel, Kind, Session, pack, unpack

DISCOVERY_POLLS = 10  # nodes that have just started need a moment to find each other
DISCOVERY_POLL_S = 0.1
ANSWER_WAIT_S = 30.0  # enough for a busy node; after it, the command reports that the node hangs
# The node itself waits for members first: 10 s after its start, 10 s for a command, and up to three times 15 s for a
# new task. Its error names the members that are missing, so it has to come first.
TASK_WAIT_S = 120.0

# A node imports modules at their first use, which fails once pip has replaced them. No command sends the signal itself,
# since the process may be an application that contains the node.
NO_ANSWER_REMEDY = (
    "it may be suspended, stuck or overloaded, or gossamer was upgraded while it ran; "
    "try again, or stop its process with Ctrl-C or SIGTERM"
)

STUCK_START_REMEDY = "its process may be suspended or stuck; stop it, so that another one takes over"

TAKEOVER_S = 2.0  # an idle process notices the end of its host much sooner
TAKEOVER_POLL_S = 0.02
START_WAIT_S = 600.0  # guess: enough for a host to open, or to migrate, several million records
FINITE_STREAMS = ("sql", "table-export", "export")
SPOOL_MEMORY_BYTES = 16 << 20  # a longer stream waits in a temporary file

END = object()  # marks the end of a stream


class Client:
    """Sends blocking requests to the node with this data directory. Raises ``NoNode`` if no node listens there.

    Each request uses its own connection. None is repeated, since there is no other node to take it.
    ``timeout`` limits the wait for the start of a stream.
    """

    def __init__(self, data: Path, *, timeout: float = ANSWER_WAIT_S) -> None:
        self.data: Path | None = data
        self._data = data
        self._timeout = timeout
        self._streams: list[Session] = []
        # A node that is too busy to accept is running all the same.
        with suppress(Unanswered):
            self._probe()

    def _probe(self) -> None:
        with closing(SocketSession(self._data, self._timeout)) as probe:
            probe.connect()

    def _send(self, do: str, fields: dict[str, Any], timeout: float) -> Channel:
        """Send a request on a new connection. The caller closes the channel's session."""
        with ExitStack() as unused:
            session = unused.enter_context(closing(SocketSession(self._data, timeout)))
            channel = _request(session, do, fields)
            unused.pop_all()
        return channel

    def ask(self, do: str, /, *, wait: float = ANSWER_WAIT_S, **fields: Any) -> Any:
        """Send a request, and wait up to ``wait`` seconds for its answer. Raises ``Refused`` and ``Unanswered``."""
        channel = self._send(do, fields, wait)
        with closing(channel.session):
            return _run(channel.answer())

    def stream(self, do: str, /, **fields: Any) -> Iterator[Any]:
        """Request a stream at once. Its items have no time limit."""
        channel = self._send(do, fields, self._timeout)
        self._streams = [*(other for other in self._streams if other.is_open), channel.session]
        _set_timeout(channel, None)
        return _items(channel)

    def upload(self, do: str, items: Iterable[Any], /, *, wait: float, **fields: Any) -> Any:
        """Like ``ask``, but stream ``items`` to the node after the request."""
        channel = self._send(do, fields, self._timeout)
        with closing(channel.session):
            _upload(channel, items)
            _set_timeout(channel, wait)
            return _run(channel.answer())

    def exchange(self, do: str, items: Iterable[Any], /, **fields: Any) -> Iterator[Any]:
        """Like ``upload``, for a request with several answers. They have no time limit."""
        channel = self._send(do, fields, self._timeout)
        with closing(channel.session):
            _upload(channel, items)
            _set_timeout(channel, None)
            while (answer := _run(anext(channel, END))) is not END:
                yield answer

    def leave(self) -> None:
        """Stop the node, and return when it has stopped."""
        with closing(SocketSession(self._data, self._timeout)) as session:
            try:
                heartbeats = _request(session, "leave", {})
                _run(anext(heartbeats))
            except (Refused, Unanswered) as failed:
                if is_running(self._data):
                    failed.remedy = NO_ANSWER_REMEDY
                raise
            try:
                with suppress(ConnectionLost):
                    while True:
                        _run(anext(heartbeats))
            except Unanswered:
                remedy = "it may be stuck or overloaded; check its output"
                raise Unanswered("the node has not stopped yet", remedy) from None

    def close(self) -> None:
        """Close the open streams."""
        for session in self._streams:
            session.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *error: object) -> None:
        self.close()


class HostClient(Client):
    """The client of a directory that processes share. If its host has just ended, it waits for the next one.

    ``take_over`` tries to run the node in this process whenever none answers, and returns whether it does.
    """

    def __init__(self, data: Path, take_over: Callable[[], bool] | None = None) -> None:
        self._take_over = take_over
        super().__init__(data)

    def stream(self, do: str, /, **fields: Any) -> Iterator[Any]:
        """A stream that ends by itself is received whole first, so that no host waits for a slow reader."""
        if do not in FINITE_STREAMS:
            return super().stream(do, **fields)
        return _spooled(self._send(do, fields, self._timeout))

    def _probe(self) -> None:
        self._until_hosted(super()._probe, NoNode, gap_s=0.0)

    def _send(self, do: str, fields: dict[str, Any], timeout: float) -> Channel:
        # The connection is lost here only before the request was sent.
        return self._until_hosted(partial(super()._send, do, fields, timeout), ConnectionLost, TAKEOVER_S)

    def _until_hosted[T](self, connect: Callable[[], T], absence: type[ControlError], gap_s: float) -> T:
        """Retry while a host starts or stops, and for ``gap_s`` although no process is the host."""
        began = time.monotonic()
        start_deadline = began + START_WAIT_S
        while True:
            try:
                return connect()
            except absence:
                if data_directories.is_starting(self._data):
                    began = time.monotonic()  # the other limits count from the end of the start
                    if began >= start_deadline:
                        raise NoNode(stuck_start(), STUCK_START_REMEDY) from None
                    time.sleep(TAKEOVER_POLL_S)
                    continue
                waited_s = time.monotonic() - began
                if waited_s >= ANSWER_WAIT_S:
                    raise
                if self._take_over is not None and self._take_over():
                    continue
                if waited_s >= gap_s and not data_directories.has_host(self._data):
                    return connect()  # one may have started since the last try
            time.sleep(TAKEOVER_POLL_S)


def stuck_start() -> str:
    return f"the node of this data directory is still starting after {START_WAIT_S:g} s"


def client_for(data: Path) -> Client:
    """Connect to the node with this data directory. Raises ``NoNode``."""
    return HostClient(data) if data_directories.is_shared(data) else Client(data)


def _request(session: SocketSession, do: str, fields: dict[str, Any]) -> Channel:
    try:
        channel: Channel = _run(session.request(do, fields))
    except NoNode:  # it was there when the command began, so earlier requests may have had an effect
        raise ConnectionLost("the node was stopped", "start it again") from None
    return channel


def _set_timeout(channel: Channel, timeout: float | None) -> None:
    cast("SocketSession", channel.session).socket.settimeout(timeout)


def _upload(channel: Channel, items: Iterable[Any]) -> None:
    _run(anext(channel))  # the node is ready for them
    for item in items:
        _run(channel.send(item))
    channel.session.send(channel.number, Kind.END, None)


def _items(channel: Channel) -> Iterator[Any]:
    try:
        while (item := _run(anext(channel, END))) is not END:
            yield item
    except ConnectionLost:
        raise ControlError("the node was stopped", "start it again") from None
    channel.session.close()  # a command may request one stream after another, for days


def _spooled(channel: Channel) -> Iterator[Any]:
    """Raises ``ConnectionLost`` only before the first item."""
    from tempfile import SpooledTemporaryFile

    _set_timeout(channel, None)
    with SpooledTemporaryFile(SPOOL_MEMORY_BYTES) as spool:
        with closing(channel.session):
            while (item := _run(anext(channel, END))) is not END:
                spool.write(frame(pack(item)))
        spool.seek(0)
        while length := spool.read(LENGTH.size):
            yield unpack(spool.read(*LENGTH.unpack(length)))


def _run(work: Awaitable[Any]) -> Any:
    """Run a coroutine of a ``SocketSession``, which never suspends, and return its result."""
    try:
        next(work.__await__())
    except StopIteration as done:
        return done.value
    raise AssertionError("a blocking session must not suspend")


def is_running(data: Path) -> bool:
    """Whether a node runs with this data directory."""
    try:
        Client(data).close()
    except NoNode:
        return False
    return True


def running(
    mesh: str | None = None, *, among: list[Path] | None = None, test_run: str | None = None
) -> list[dict[str, Any]]:
    """Return the status of each of this user's running nodes; with ``mesh``, only those of that mesh.

    ``among`` are the data directories to try, instead of the usual ones. With ``test_run``, only the nodes that this
    pytest run has started count.
    Raises ``Unanswered`` or ``OutdatedNode`` if the only nodes that were found give no status.
    """
    found = []
    failure: ControlError | None = None
    for data in data_directories.data_directories() if among is None else among:
        try:
            with Client(data) as client:
                status = client.ask("status", wait=5.0, with_test_run=test_run is not None)
        except NoNode, ConnectionLost:
            continue  # left over from a crash, or just ending
        except OutdatedNode as outdated:
            failure = outdated
            continue
        except ControlError:
            failure = Unanswered(f"the node in {data} does not answer", NO_ANSWER_REMEDY)
            continue
        if mesh in (None, status["mesh"]) and status.get("test_run") == test_run:
            found.append(status)
    if failure is not None and not found:
        raise failure
    return found


def connect(
    node: Path | None, mesh: str | None = None, *, is_any: bool = False, warn: Callable[[str, str], None] | None = None
) -> Client:
    """Connect to the node with this data directory or name, or else to the only running one. Raises ``NoNode``.

    ``is_any``: if several run here and all are members of one mesh, the first one that is not revoked will do.
    Readers come last.
    ``warn`` receives a text and a remedy if the chosen node is revoked.
    """
    client = _choose(node, mesh, is_any=is_any)
    if warn is not None:
        with suppress(ControlError):
            if (status := client.ask("status", wait=5.0)).get("revoked"):
                warn(f"{status['name']} was revoked, so its data is out of date", "use another node of the mesh")
    return client


def connect_relocated(node: Path | None, mesh: str | None, absent: NoNode) -> Client:
    """Connect to a node that runs with an ``XDG_STATE_HOME`` which this process lacks. Raises ``absent`` for none."""
    test_run = pytest_run(None) if node is None else None
    found = running(mesh, among=data_directories.relocated_directories(), test_run=test_run)
    named = [status for status in found if node is None or status["name"] == str(node)]
    if not named:
        raise absent
    return _only(_without_paired_members(named))


def _choose(node: Path | None, mesh: str | None, *, is_any: bool) -> Client:
    if node is not None:
        try:
            return client_for(node)
        except NoNode:
            named = [each for each in running(mesh) if each["name"] == str(node)]
            if not named:
                raise
            return _only(named)
    # A test that names no node must not get that of the user's running app.
    test_run = pytest_run(None)
    found = running(mesh, test_run=test_run)
    if not found:
        try:
            data_directories.state_folder()
        except ControlError as homeless:  # a node may run, but only --data can find it
            raise NoNode(homeless.text, homeless.remedy) from None
        of = "" if mesh is None else f" of the mesh {mesh!r}"
        how = "" if mesh is None else f" --mesh {mesh}"
        if test_run is not None and running(mesh):
            text = f"no node{of} runs here that this pytest run has started, and a test does not choose another one"
            raise NoNode(text, "start one in the test, or name one with --data DIRECTORY")
        raise NoNode(f"no node{of} runs here", f"start one: gossamer up{how}")
    if len(found) > 1:
        found = _without_paired_members(found)
    if is_any:
        served = {each.get("charter") for each in found if not each.get("revoked")}
        found = [each for each in found if not (each.get("revoked") and each["charter"] in served)]
    if is_any and len(found) > 1 and len({each["mesh"] for each in found}) == 1:
        return _any(sorted(found, key=lambda each: each.get("role") == "reader"))
    return _only(found)


def _without_paired_members(found: list[dict[str, Any]]) -> list[dict[str, Any]]:
    """Hide the members that ``--paired`` has added while this machine's main node runs, since it represents them."""
    from gossamer.mesh.control.machine.remembered import recall

    directories = {str(Path(status["data"]).resolve()) for status in found}
    return [status for status in found if recall(Path(status["data"])).member_of not in directories]


def _any(found: list[dict[str, Any]]) -> Client:
    """Choose any node if all are in one mesh. An equal mesh name does not prove that, since secrets may differ."""
    client = Client(Path(found[0]["data"]))
    for _ in range(DISCOVERY_POLLS):
        if {status["id"] for status in found} <= {member["id"] for member in client.ask("members", wait=5.0)}:
            return client
        time.sleep(DISCOVERY_POLL_S)
    return _only(found)


def _only(found: list[dict[str, Any]]) -> Client:
    if len(found) == 1:
        return Client(Path(found[0]["data"]))
    names = [status["name"] for status in found]
    if len(set(names)) < len(names):  # as they may be in two meshes
        names = [status["data"] for status in found]
    raise NoNode(f"{len(found)} nodes run here: {', '.join(names)}", f"choose one: --data {names[0]}")
