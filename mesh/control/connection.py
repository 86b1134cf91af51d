"""The client side of the control socket: connects to the running node, and sends requests.

A unix socket in the data directory, for the owner alone. Each message is four bytes of length and MessagePack; a
connection carries any number of requests, one after the other:

    request  {"do": NAME, …}              the fields of a ``ControlRequest``
    answer   {"ok": VALUE}
             {"error": KIND, "text": …}
             {"started": true}, {"item": VALUE}*, {"end": true}      a stream; closing the connection ends it

The answer to "leave" is followed by {"stopping": true} each second. The connection ends when the node has stopped.
"""

from __future__ import annotations

import errno
import os
import re
import select
import socket
import struct
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, suppress
from pathlib import Path
from types import TracebackType
from typing import TYPE_CHECKING, Any

import msgpack

from mesh.base.version import own_version
from mesh.control import data_directories
from mesh.control.errors import ConnectionLost, ControlError, NoNode, Refused, Unanswered, UnknownRequest

if TYPE_CHECKING:
    from typing import Self

REQUEST_BYTES_MAX = 5 << 20  # above the 4 MiB that the arguments of a call may have
ANSWER_BYTES_MAX = 256 << 20  # a whole space, dumped
LENGTH = struct.Struct(">I")
READS = frozenset((
    "status", "members", "explain", "invite", "get", "keys", "text", "dump", "digest", "dead-letters",
    "pending-letters", "agents", "pools", "explain-call", "task-list", "task-show", "trust.statements",
))  # fmt: skip
"""Read-only requests. They are retried on a new connection if the first one ended before the answer."""
MEET_LOOKS, MEET_LOOK_S = 10, 0.1  # nodes that have just started need a moment to find each other
ANSWER_WAIT_S = 30.0  # enough for a busy node; after it, the command reports that the node hangs
# The node itself waits for members first: 10 s after its start, 10 s for a command, and up to three times 15 s for a
# new task. Its error names the members that are missing, so it has to come first.
TASK_WAIT_S = 120.0


# How a node of any version refuses a request, or a choice in one, that it does not know. The words are msgspec's.
_UNKNOWN = re.compile(r"Invalid (?:enum )?value ('.*') - at `\$\.(\w+)`")
_REMEDY_UNKNOWN_OUTCOME = (
    "the command may or may not have taken effect; check the node's output, and restart it with gossamer up"
)


def pack(message: Any, bytes_max: int) -> bytes:
    """Encode one message for the socket. Raises ``ControlError`` if it is not MessagePack, or is too large."""
    try:
        body: bytes = msgpack.packb(message, use_bin_type=True)
    except (TypeError, ValueError, OverflowError) as wrong:
        raise ControlError(f"this value cannot be sent: {wrong}", "use JSON with integers of at most 64 bits") from None
    if len(body) > bytes_max:
        raise ControlError(f"too large: {len(body)} bytes, the maximum is {bytes_max}")
    return LENGTH.pack(len(body)) + body


def unpack(body: bytes) -> Any:
    """Decode the message in ``body``. Raises ``Unanswered`` if it is invalid."""
    try:
        with suppress(TypeError):  # a key is an array: the values of tasks may have tuples as keys
            return msgpack.unpackb(body, raw=False, strict_map_key=False)
        return msgpack.unpackb(body, raw=False, strict_map_key=False, object_pairs_hook=_with_tuple_keys)
    except (ValueError, TypeError, RecursionError) as wrong:
        raise Unanswered(f"cannot read the node's answer ({wrong})", "check whether it has another version") from None


def _with_tuple_keys(pairs: Iterable[tuple[Any, Any]]) -> dict[Any, Any]:
    return {_hashable(key): value for key, value in pairs}


def _hashable(key: Any) -> Any:
    return tuple(map(_hashable, key)) if isinstance(key, list) else key


def result(answer: Any) -> Any:
    """Return the value of an answer. Raises ``Refused`` if the node answered with an error."""
    match answer:
        case {"ok": value}:
            return value
        case {"error": str(kind), "text": str(text)}:
            raise Refused(kind, text)
        case _:
            raise Unanswered(
                "the node sent an answer that this version cannot read", "check whether it has another version"
            )


def unknown_to_node(answer: Any) -> str | None:
    """The part of a request that the node does not know, if that is why ``answer`` refuses it."""
    match answer:
        case {"error": "Malformed", "text": str(text)} if found := _UNKNOWN.search(text):
            return f"the request {found[1]}" if found[2] == "do" else f"the value {found[1]} for {found[2]}"
        case _:
            return None


class Client:
    """A blocking connection to the node with this data directory. Use it in commands, not on an event loop.

    Raises ``NoNode`` if no node listens there.
    """

    def __init__(self, data: Path, *, timeout: float = ANSWER_WAIT_S) -> None:
        self.data: Path | None = data
        self._data = data
        self._socket = self._connected()
        self._socket.settimeout(timeout)

    def _connected(self) -> socket.socket:
        new = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        try:
            new.connect(os.fspath(data_directories.socket_of(self._data)))  # waits while the node's backlog is full
        except OSError as failed:
            new.close()
            if failed.errno == errno.EACCES:
                raise NoNode(f"{self.data}: belongs to another user", "use that user's account") from None
            raise NoNode(f"no node runs with the data directory {self.data}", "start one: gossamer up") from None
        return new

    def ask(self, do: str, /, *, wait: float = ANSWER_WAIT_S, **fields: Any) -> Any:
        """Send a request, and wait up to ``wait`` seconds for its answer. Raises ``Refused`` and ``Unanswered``.

        A read-only request is retried once if the connection ends before its answer. Other requests are never retried,
        since they may have taken effect.
        """
        try:
            return self._ask_once(do, fields, wait)
        except ConnectionLost as first:
            if do not in READS:
                raise
            try:
                again = self._connected()
            except NoNode:
                raise first from None
        self._socket.close()
        self._socket = again
        return self._ask_once(do, fields, wait)

    def _ask_once(self, do: str, fields: dict[str, Any], wait: float) -> Any:
        self._socket.settimeout(wait)
        self._send({"do": do, **fields})
        return self._result(self._receive())

    def _result(self, answer: Any) -> Any:
        if what := unknown_to_node(answer):
            raise UnknownRequest(what, self._version(), own_version())
        return result(answer)

    def _version(self) -> str | None:
        """The version of gossamer that the node runs, if it reports one."""
        with suppress(ControlError):
            self._send({"do": "status"})
            match self._receive():
                case {"ok": {"version": str(version)}}:
                    return version
        return None

    def stream(self, do: str, /, **fields: Any) -> Iterator[Any]:
        """Request a stream, and return once it has started. Its items have no time limit."""
        self._send({"do": do, **fields})
        first = self._receive()
        if not (isinstance(first, dict) and first.get("started")):
            self._result(first)
        self._socket.settimeout(None)
        return self._items()

    def _items(self) -> Iterator[Any]:
        while True:
            try:
                message = self._receive()
            except ConnectionLost:
                raise ControlError("the node was stopped", "start it again: gossamer up") from None
            match message:
                case {"item": item}:
                    yield item
                case {"end": _}:
                    return
                case other:
                    result(other)

    def _send(self, message: Any) -> None:
        try:
            self._socket.sendall(pack(message, REQUEST_BYTES_MAX))
        except OSError as failed:
            # an overloaded node answers before it reads, and that answer may still be readable
            if not isinstance(failed, BrokenPipeError | ConnectionResetError):
                raise Unanswered(f"the node does not listen ({failed})", "try gossamer doctor") from None

    def _receive(self) -> Any:
        size = LENGTH.unpack(self._exactly(LENGTH.size))[0]
        if size > ANSWER_BYTES_MAX:
            raise Unanswered("the node's answer is too large", "check whether it has another version")
        return unpack(self._exactly(size))

    def _exactly(self, count: int) -> bytes:
        parts = bytearray()
        while len(parts) < count:
            try:
                part = self._socket.recv(min(count - len(parts), 1 << 20))
            except TimeoutError:
                raise Unanswered("the node does not answer", "it may hang or be overloaded; try again") from None
            except OSError as failed:
                raise ConnectionLost(
                    f"the node stopped before it answered ({failed.strerror})", _REMEDY_UNKNOWN_OUTCOME
                ) from None
            if not part:
                raise ConnectionLost("the node stopped before it answered", _REMEDY_UNKNOWN_OUTCOME)
            parts += part
        return bytes(parts)

    def wait_closed(self, wait: float = ANSWER_WAIT_S) -> None:
        """Return when the node has left, and closed the connection. It may be silent for ``wait`` seconds."""
        self._socket.settimeout(wait)
        try:
            while self._socket.recv(1 << 16):
                pass
        except TimeoutError:
            raise Unanswered("the node has not stopped yet", "it may hang or be overloaded; check its output") from None
        except OSError:
            pass  # a reset also ends the connection

    def close(self) -> None:
        """Close the connection, which also ends a stream."""
        self._socket.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()


def running(mesh: str | None = None) -> list[dict[str, Any]]:
    """Return the status of each of this user's running nodes; with ``mesh``, only those of that mesh.

    Raises ``Unanswered`` if the only nodes that were found do not answer.
    """
    found, silent = [], None
    for data in data_directories.data_directories():
        try:
            with Client(data) as client:
                status = client.ask("status", wait=5.0)
        except (NoNode, ConnectionLost):
            continue  # left over from a crash, or just ending
        except ControlError:
            silent = data
            continue
        if mesh is None or status["mesh"] == mesh:
            found.append(status)
    if silent is not None and not found:
        raise Unanswered(
            f"the node in {silent} does not answer", "it may be suspended, hang or be overloaded; try again"
        )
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
    if warn is not None and client.data is not None:
        with suppress(ControlError), Client(client.data) as other:  # a late answer must not reach ``client``
            if (status := other.ask("status", wait=5.0)).get("revoked"):
                warn(f"{status['name']} was revoked, so its data is out of date", "use another node of the mesh")
    return client


def _choose(node: Path | None, mesh: str | None, *, is_any: bool) -> Client:
    if node is not None:
        try:
            return Client(node)
        except NoNode:
            named = [each for each in running(mesh) if each["name"] == str(node)]
            if not named:
                raise
            return _only(named)
    found = running(mesh)
    if not found:
        try:
            data_directories.state_folder()
        except ControlError as homeless:  # a node may run, but only --data can find it
            raise NoNode(homeless.text, homeless.remedy) from None
        of, how = ("", "") if mesh is None else (f" of the mesh {mesh!r}", f" --mesh {mesh}")
        raise NoNode(f"no node{of} runs here", f"start one: gossamer up{how}")
    if is_any:
        served = {each.get("charter") for each in found if not each.get("revoked")}
        found = [each for each in found if not (each.get("revoked") and each["charter"] in served)]
    if is_any and len(found) > 1 and len({each["mesh"] for each in found}) == 1:
        return _any(sorted(found, key=lambda each: each.get("role") == "reader"))
    return _only(found)


def _any(found: list[dict[str, Any]]) -> Client:
    """Nodes of a mesh with one name may still be apart, such as those with different secrets."""
    with ExitStack() as closing:
        client = closing.enter_context(Client(Path(found[0]["data"])))
        for _ in range(MEET_LOOKS):
            if {each["id"] for each in found} <= {each["id"] for each in client.ask("members", wait=5.0)}:
                closing.pop_all()
                return client
            select.select([], [], [], MEET_LOOK_S)
    return _only(found)


def _only(found: list[dict[str, Any]]) -> Client:
    if len(found) == 1:
        return Client(Path(found[0]["data"]))
    names = [status["name"] for status in found]
    if len(set(names)) < len(names):  # as they may be in two meshes
        names = [status["data"] for status in found]
    raise NoNode(f"{len(found)} nodes run here: {', '.join(names)}", f"choose one: --data {names[0]}")
