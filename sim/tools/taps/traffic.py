"""Records what apps send over TCP, and recognises HTTP and the statements for real servers.

Data sent over TLS is captured before it is encrypted.
"""

import errno
import re
import ssl
from collections import deque
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Any, Final
from weakref import WeakKeyDictionary

from gossamer.sim.machine.dial import split
from gossamer.sim.machine.stream import Flow, SimConduit
from gossamer.sim.servers.postgres import Postgres
from gossamer.sim.servers.preloaded import PreloadedInstallation, PreloadedServer
from gossamer.sim.sockets.connection import Connection, os_error
from gossamer.sim.sockets.names import Address
from gossamer.sim.sockets.segments import TLS_HEADER
from gossamer.sim.sockets.tcp import TcpSocket, connect_error
from gossamer.sim.tools.taps.statements import PostgresDialogue, RedisDialogue
from gossamer.sim.tools.taps.storage import calling_line
from gossamer.sim.tools.taps.timeline import EVENTS_MAX, VALUE_CHARS_MAX, Timeline, shorten
from gossamer.transport.base import DialFailed
from gossamer.transport.bounded_dict import BoundedDict

REQUEST: Final = re.compile(rb"([A-Z]+ \S+) HTTP/1\.[01]\r\n")
RESPONSE: Final = re.compile(rb"HTTP/1\.[01] (\d{3}[^\r\n]*)\r\n")
CONTENT_LENGTH: Final = re.compile(rb"\r\ncontent-length: *(\d{1,18})", re.IGNORECASE)
CONTROL: Final = re.compile(r"[\x00-\x08\x0e-\x1f\ufffd]")
TAG_BYTES: Final = 16  # the end of a TLS record identifies it
START_BYTES_MAX: Final = 8192  # kept of a write: its headers, and the start of a body
UNSENT_MAX: Final = 10_000  # encrypted writes that wait for a socket; older ones are shown without their text
BINARY_BYTES_MAX: Final = 32
PIPELINED_MAX: Final = 100


def preview(data: bytes) -> str:
    """Return the start of ``data`` as text, or as a bytes literal if it is binary."""
    text = data[:VALUE_CHARS_MAX].decode(errors="replace")
    is_truncated = len(data) >= VALUE_CHARS_MAX
    if CONTROL.search(text[:-1] if is_truncated else text):
        return repr(data[:BINARY_BYTES_MAX]) + ("…" if len(data) > BINARY_BYTES_MAX else "")
    return text + "…" if is_truncated else text


@dataclass(slots=True)
class SocketMessage:
    """An HTTP request or response, or else one write."""

    at: int  # ns
    sender: str
    receiver: str
    kind: str = "message"
    title: str = ""
    body: bytes = b""  # its start
    size: int = 0
    missing: int = 0  # bytes of the body that are not written yet
    end: int = 0  # its position in the stream
    arrived: int | None = None  # when its last byte arrived

    @property
    def text(self) -> str:
        return " · ".join(filter(None, (self.title, preview(self.body))))


@dataclass(slots=True)
class _Direction:
    """The state of one direction of a connection. ``sent`` and ``received`` count bytes."""

    sent: int = 0
    received: int = 0
    last: SocketMessage | None = None
    under_way: deque[SocketMessage] = field(default_factory=deque)
    unanswered: deque[str] = field(default_factory=lambda: deque(maxlen=PIPELINED_MAX))
    dialogue: PostgresDialogue | RedisDialogue | None = None  # of a connection to a real server
    is_to_server: bool = False


class SocketTraffic:
    """Reassembles the writes on sockets into messages. HTTP headers are left out, because they hold secrets."""

    def __init__(self, timeline: Timeline) -> None:
        self.messages: deque[SocketMessage] = deque(maxlen=EVENTS_MAX)
        self.count = 0  # includes the messages that were dropped
        self.labels: set[str] = set()  # the names of these connections in the trace
        self._timeline = timeline
        self._directions: dict[Flow, _Direction] = {}
        self._outgoing: WeakKeyDictionary[ssl.SSLObject, ssl.MemoryBIO] = WeakKeyDictionary()
        # Start and size, by the last tag.
        self._plaintexts: BoundedDict[bytes, tuple[bytes, int]] = BoundedDict(UNSENT_MAX)
        self._servers: dict[tuple[str, int], PreloadedServer] = {}  # by host and port
        timeline.before(PreloadedInstallation, "__init__", self._on_installed)
        timeline.after(ssl.SSLContext, "wrap_bio", self._on_wrapped)
        timeline.after(ssl.SSLObject, "write", self._on_encrypted)
        timeline.before(Connection, "__init__", self._on_connected)
        timeline.after(Connection, "send", self._on_sent)
        timeline.before(Connection, "_on_packet", self._on_packet)
        timeline.before(Connection, "_break", self._on_broken)
        timeline.before(TcpSocket, "_on_dialed", self._on_dialed)

    def _on_installed(self, installation: object, server: PreloadedServer, world: object, host: str) -> None:
        self._servers[host, server._port] = server

    def _on_wrapped(
        self, tls: ssl.SSLObject, context: object, incoming: object, outgoing: Any, *_: Any, **__: Any
    ) -> None:
        self._outgoing[tls] = outgoing

    def _on_encrypted(self, size: int, tls: ssl.SSLObject, data: Any) -> None:
        outgoing = self._outgoing.get(tls)
        if outgoing is None or not size:
            return
        ciphertext = outgoing.read()
        outgoing.write(ciphertext)  # a MemoryBIO cannot be read without consuming it
        self._plaintexts[ciphertext[-TAG_BYTES:]] = bytes(data[: min(size, START_BYTES_MAX)]), size

    def _decrypt(self, data: bytes) -> Iterator[tuple[bytes, int]]:
        """Yield the start and the size of each captured plaintext that ends in these TLS records."""
        end = 0
        while header := TLS_HEADER.match(data, end):
            end = header.end() + int.from_bytes(header[1])
            if write := self._plaintexts.pop(data[end - TAG_BYTES : end], None):
                yield write

    def _on_connected(self, connection: Connection, conduit: SimConduit) -> None:
        self.labels.add(conduit.flow.label)
        for flow in (conduit.flow, conduit.flow.far.flow):
            self._directions.setdefault(flow, _Direction())
        _, port = split(conduit.remote)
        if server := self._servers.get((conduit.flow.path.receiver.name, port)):
            requests = self._directions[conduit.flow]
            replies = self._directions[conduit.flow.far.flow]
            requests.dialogue = PostgresDialogue() if isinstance(server, Postgres) else RedisDialogue()
            requests.is_to_server = True
            replies.dialogue = requests.dialogue

    def _on_sent(self, size: int, connection: Connection, data: bytes) -> None:
        flow = connection.conduit.flow
        direction = self._directions[flow]
        direction.sent += size
        if connection.segmenter.is_encrypted:
            for start, plain_size in self._decrypt(data[:size]):
                self._on_write(flow, start, plain_size)
        elif size and direction.dialogue is not None:
            self._on_statement(flow, direction.dialogue, data[:size])
        elif size:
            self._on_write(flow, data[: min(size, START_BYTES_MAX)], size)

    def _on_statement(self, flow: Flow, dialogue: PostgresDialogue | RedisDialogue, data: bytes) -> None:
        direction = self._directions[flow]
        text = dialogue.request(data) if direction.is_to_server else dialogue.reply(data)
        if text and direction.is_to_server:
            text += calling_line()
        message = self._new_message(flow)
        message.kind = dialogue.kind if text else "upkeep"
        message.title = text or "login, preparation or bulk data"
        message.size = len(data)
        message.end = direction.sent
        direction.under_way.append(message)

    def _new_message(self, flow: Flow) -> SocketMessage:
        message = SocketMessage(self._timeline.loop.now, flow.path.sender.name, flow.path.receiver.name)
        self.messages.append(message)
        self.count += 1
        return message

    def _on_write(self, flow: Flow, start: bytes, size: int) -> None:
        direction = self._directions[flow]
        message = direction.last
        title = self._title(flow, start)
        if title or message is None or message.missing <= 0:
            message = direction.last = self._new_message(flow)
        if title:
            head, blank, start = start.partition(b"\r\n\r\n")
            length = CONTENT_LENGTH.search(head)
            message.kind = "http"
            message.title = title
            message.missing = len(head + blank) + (int(length[1]) if length else 0)
        message.body = (message.body + start)[:VALUE_CHARS_MAX]
        message.size += size
        message.missing -= size
        message.end = direction.sent
        message.arrived = None
        direction.under_way.append(message)

    def _title(self, flow: Flow, start: bytes) -> str:
        """The first line of the HTTP message that begins with ``start``, or ""."""
        line = REQUEST.match(start) or RESPONSE.match(start)
        if line is None:
            return ""
        title = shorten(line[1].decode(errors="replace"), VALUE_CHARS_MAX)
        requests = self._directions[flow.far.flow].unanswered
        if line.re is REQUEST:
            self._directions[flow].unanswered.append(title)
        elif requests and not title.startswith("1"):  # 1xx is not the final response
            title += f" to {requests.popleft()}"
        return title

    def _on_packet(self, connection: Connection, packet: bytes) -> None:
        direction = self._directions[connection.conduit.flow.far.flow]
        direction.received += len(getattr(packet, "record", packet))
        while direction.under_way and direction.under_way[0].end <= direction.received:
            direction.under_way.popleft().arrived = self._timeline.loop.now

    def _on_broken(self, connection: Connection, error: int) -> None:
        path = connection.conduit.flow.path
        if error != errno.EPIPE:  # usual when both ends close at once
            self._timeline.add(
                "socket", f"connection with {path.receiver.name}: {os_error(error).strerror}", path.sender.name
            )

    def _on_dialed(self, sock: TcpSocket, peer: Address, dialled: str, outcome: object) -> None:
        if isinstance(outcome, DialFailed):
            name, port = sock.kernel.kernels.resolver.getnameinfo(peer, 0)
            self._timeline.add("socket", f"connect to {name}:{port}: {os_error(connect_error(outcome)).strerror}")
