"""``Rooms`` serves the Yjs documents of a space: admits clients, loads rooms on demand, and applies remote edits."""

import asyncio
import inspect
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from functools import partial
from typing import Any, Self

from aiohttp import web
from pycrdt import Doc

from gossamer.crdt.core.root_errors import MeshError, TryAgain
from gossamer.mesh.base.errors import AccessDenied, Closed
from gossamer.mesh.base.loggers import escaping_logger
from gossamer.mesh.base.waits import wait_for_event
from gossamer.mesh.core.node import CoreNode
from gossamer.mesh.extensions.http.refusal_log import RefusalLog
from gossamer.mesh.extensions.http.request_checks import Receive, Scope, Send
from gossamer.mesh.integrations.yjs.connection import CLOSE_S, Connection, Permit, Socket, close_socket
from gossamer.mesh.integrations.yjs.document import initial_update
from gossamer.mesh.integrations.yjs.limits import RoomLimits
from gossamer.mesh.integrations.yjs.rights import RoomRights
from gossamer.mesh.integrations.yjs.room import AUTHORS, Room
from gossamer.mesh.integrations.yjs.sockets import AiohttpSocket, AsgiSocket, RoomRequest, is_own_page, read_origins
from gossamer.mesh.integrations.yjs.update_log import PREFIX
from gossamer.mesh.integrations.yjs.wire import CloseCode, InvalidMessage
from gossamer.mesh.messaging.topics.pattern import check_topic
from gossamer.mesh.state.space import Space
from gossamer.transport.errors import Misuse
from gossamer.transport.tasks import start_later

log = escaping_logger("gossamer.yjs")

SPACE = "yjs"
NAME_BYTES_MAX = 256
READY_S = 10.0  # for the first fetch of the space; y-websocket gives up after 30 s of silence
TICK_S = 10.0  # between keep-alive messages, and between unloads of idle rooms
PRESENCE_QUEUE_MAX = 4096  # messages that wait to be published
PRESENCE_S = 0.2  # between two states of a client on the mesh; a caret costs more bytes than a character


class Rooms:
    """Yjs documents that the mesh stores and replicates, for y-websocket clients and for Python.

        async with Rooms(node, authorize=authorize) as rooms:
            app.router.add_get("/yjs/{room:.+}", rooms.aiohttp)

    - ``authorize(request, room)`` returns a ``Permit``, True for ``Permit()``, or False or None to refuse. It may be
      async. It runs once for each connection, before the room is loaded. Without it, all clients are refused.
    - ``origins``: the sites whose pages may connect, such as ``https://app.example.com``. A page of the same server
      needs no entry if it is reached by an IP address or as ``localhost``.
    - ``initial(room, doc)`` fills an empty room. It runs several times, and must make the same edits each time. The
      content then appears once, however many nodes create the room.
    - ``space``: the name of the space that stores all these rooms.

    It may be created before the node starts. Use it and its documents on the node's event loop only.

    Some values change on their way through a room. Python reads numbers as floats, a small ``BigInt`` becomes a number,
    and a float in a format attribute may change its last digit. The keys of a plain object may change their order, a
    subdocument loses its ``meta``, and an emoji that a client splits is deleted.
    """

    def __init__(
        self,
        node: CoreNode,
        *,
        authorize: Callable[[RoomRequest, str], Permit | bool | Awaitable[Permit | bool | None] | None] | None = None,
        origins: Iterable[str] = (),
        initial: Callable[[str, Doc[Any]], object] | None = None,
        space: str = SPACE,
        limits: RoomLimits | None = None,
    ) -> None:
        if inspect.iscoroutinefunction(initial):
            raise TypeError("`initial` cannot be async: write it with `def`")
        if not isinstance(node, CoreNode):
            raise TypeError(f"`Rooms` needs a `Node` that runs on your event loop, not a {type(node).__name__}")
        if not isinstance(space, str):
            raise TypeError('`space` must be the name of a space, such as "notes" or "namespace/notes"')
        self._node = node
        self._authorize = authorize
        self._origins = read_origins(origins)
        self._initial = initial
        self._space_name = space
        self._limits = limits or RoomLimits()
        self._topic = space.replace("/", ".") + ".presence"  # in the namespace of the space, which may be private
        check_topic(self._topic)
        self._loaded: dict[str, Room] = {}
        self._connection_count = 0
        self._all_left = asyncio.Event()
        self._presence_queue: dict[tuple[str, int | None], bytes] = {}  # the latest message, by room and client
        self._has_presence = asyncio.Event()
        self._tasks: list[asyncio.Task[None]] = []
        self._is_closed = False
        self._refusals = RefusalLog()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *error: object) -> None:
        await self.close()

    async def open(self, name: str) -> Doc[Any]:
        """Return the live document of a room. Its edits reach all clients and nodes, until ``release`` or ``close``.

        Raises ``ValueError`` for an invalid name, and ``TryAgain`` if this node has not fetched the space yet or has
        too many rooms in use.
        """
        _check_name(name)
        room = await self._load(name, may_create=self._may_write)
        return room.open(self._check_edit)

    def _check_edit(self) -> None:
        RoomRights.of(self._node).require_write(self._space.name)  # also raises on another thread
        try:
            asyncio.get_running_loop()
        except RuntimeError:
            raise Misuse(
                "a room must be edited on its node's event loop: in the simulator, use `world.run_in`"
            ) from None

    def release(self, name: str) -> None:
        """Undo one ``open``, so that the room can leave memory. Do not use its document afterwards."""
        room = self._loaded.get(name)
        if room is not None and room.open_count:
            room.open_count -= 1

    def names(self) -> list[str]:
        """Return the sorted names of all rooms that have been edited."""
        return sorted(key.removeprefix(PREFIX) for key in self._space.live_keys() if key.startswith(PREFIX))

    def authors(self, name: str) -> dict[int, str]:
        """Return the ``user`` of the ``Permit`` with which each Yjs client id first inserted something in a room.

        Use this to attribute edits, since a client can show any name at its caret.
        """
        return {int(client): user for client, user in self._space.get(AUTHORS + name, {}).items()}

    async def flush(self) -> None:
        """Wait until all edits so far are on this node's disk.

        Raises the error of the space, such as ``SpaceReadOnly``. The edits are then kept, and written when possible.
        """
        for room in self._loaded.values():
            if room.failure is not None:
                raise room.failure
        await self._space.flush()

    async def close(self) -> None:
        """Close all clients, which then try to reconnect, and flush. Call it before your web server stops."""
        self._is_closed = True
        tasks = self._tasks
        if not tasks:
            return
        try:
            await self.flush()
        finally:
            self._stop(Closed("this `Rooms`"))
            await asyncio.wait(tasks)
            if self._connection_count:
                await wait_for_event(self._all_left, 2 * CLOSE_S)

    async def aiohttp(self, request: web.Request) -> web.StreamResponse:
        """The handler for a route of aiohttp that has the variable ``room``, such as ``/yjs/{room:.+}``."""
        socket = AiohttpSocket(request, self._limits.room_bytes_max)
        if not self._allows_page(socket.request):
            raise web.HTTPForbidden(text="the request's Origin is not allowed to open Yjs rooms")
        await self._admit(socket, request.match_info["room"])
        return socket.response

    async def asgi(self, scope: Scope, receive: Receive, send: Send) -> None:
        """An ASGI application, as in ``app.mount("/yjs", rooms.asgi)``. The path below the mount names the room."""
        if scope["type"] == "http":
            await send({"type": "http.response.start", "status": 400, "headers": []})
            await send({"type": "http.response.body", "body": b"connect with y-websocket\n"})
        elif scope["type"] == "websocket":
            await receive()  # websocket.connect
            socket = AsgiSocket(scope, receive, send)
            if self._allows_page(socket.request):
                await self._admit(socket, _below_mount(scope))
            else:
                await send({"type": "websocket.close"})  # status 403

    def _allows_page(self, request: RoomRequest) -> bool:
        if is_own_page(request, self._origins):
            return True
        self._refusals.add(f"pages of {request.headers['origin']!r:.300} may not open rooms: add yours to `origins=`")
        return False

    async def _admit(self, socket: AiohttpSocket | AsgiSocket, name: str) -> None:
        answer = self._authorize(socket.request, name) if self._authorize is not None else None
        if inspect.isawaitable(answer):
            answer = await answer
        if not isinstance(answer, Permit | bool | None):
            raise TypeError(f"`authorize` must return a Permit, a bool or None, not {type(answer).__name__}")
        # A refused client is accepted too: a browser cannot read the status of a handshake, and would retry for ever.
        await socket.accept()
        if answer:
            await self.serve(socket, name, Permit() if answer is True else answer)
            return
        reason = "access to this room is denied" if self._authorize else "`Rooms` needs `authorize=` to admit clients"
        self._refusals.add(f"room {name!r:.100}: {reason}")
        await close_socket(socket, CloseCode.FORBIDDEN, reason)

    async def serve(self, socket: Socket, name: str, permit: Permit) -> None:
        """Serve a client of another kind of server until it leaves. Check its origin and its rights first."""
        self._connection_count += 1
        try:
            code, reason = await self._serve(socket, name, permit)
            if code is not CloseCode.GOING_AWAY:
                self._refusals.add(f"room {name!r:.100}: {reason}")
            await close_socket(socket, code, reason)
        finally:
            self._connection_count -= 1
            if self._is_closed and not self._connection_count:
                self._all_left.set()

    async def _serve(self, socket: Socket, name: str, permit: Permit) -> tuple[CloseCode, str]:
        if self._connection_count > self._limits.connections_max:
            return CloseCode.TRY_AGAIN, f"this node serves at most {self._limits.connections_max} clients"
        try:
            _check_name(name)
        except ValueError as error:
            return CloseCode.INVALID, str(error)
        try:
            if not self._may_write:
                permit = Permit(permit.user, read_only=True)
            room = await self._load(name, may_create=not permit.read_only)
        except MeshError as error:
            return CloseCode.TRY_AGAIN, str(error)
        if room.failure is not None:
            return CloseCode.TRY_AGAIN, str(room.failure)
        connection = Connection(permit, self._limits.queue_bytes_max)
        room.join(connection)
        try:
            return await connection.run(socket, partial(room.on_client_message, connection))
        finally:
            room.leave(connection)

    @property
    def _space(self) -> Space:
        return self._node.space(self._space_name)

    @property
    def _may_write(self) -> bool:
        return RoomRights.of(self._node).allows(self._space.name, "write")

    async def _load(self, name: str, *, may_create: bool) -> Room:
        if not self._tasks:
            await self._space.ready(READY_S)  # a new node would otherwise report an empty document as synced
        if self._is_closed:
            raise Closed("this `Rooms`")
        if not self._tasks:
            self._start()
        if name not in self._loaded:
            self._free_slot()
            publish = partial(self._queue_presence, name)
            self._loaded[name] = Room(name, self._space, self._limits.room_bytes_max, publish, lambda: self._may_write)
        room = self._loaded[name]
        if may_create and room.is_empty and self._initial is not None:
            room.fill(initial_update(partial(self._initial, name)))
        return room

    def _free_slot(self) -> None:
        if len(self._loaded) >= self._limits.loaded_rooms_max:
            self._unload_idle()
        if len(self._loaded) >= self._limits.loaded_rooms_max:
            remedy = "release some, or raise `loaded_rooms_max` (--set yjs.loaded_rooms_max=…)"
            raise TryAgain(f"{len(self._loaded)} rooms are in use: {remedy}")

    def _unload_idle(self) -> None:
        for room in [room for room in self._loaded.values() if room.is_idle]:
            del self._loaded[room.name]
            room.close(Closed(f"room {room.name!r}"))

    def _start(self) -> None:
        loops = (self._follow_space(), self._receive_presence(), self._send_presence(), self._tick())
        self._tasks = [start_later(loop, "yjs rooms") for loop in loops]

    def _stop(self, cause: MeshError) -> None:
        for task in self._tasks:
            task.cancel()
        for room in self._loaded.values():
            room.close(cause)
        self._tasks = []
        self._loaded = {}

    async def _follow_space(self) -> None:
        try:
            watch = self._space.watch()
            self._pull(list(self._loaded))  # they were loaded before the watch began
            async for first in watch:
                self._pull(sorted({event.key.removeprefix(PREFIX) for event in (first, *watch.take_all())}))
        except MeshError as error:
            self._stop(error)
        else:
            self._stop(Closed(f"space {self._space_name!r}"))

    def _pull(self, names: list[str]) -> None:
        for name in names:
            if name in self._loaded:
                self._loaded[name].pull()

    def _queue_presence(self, name: str, client: int | None, message: bytes) -> None:
        if len(self._presence_queue) < PRESENCE_QUEUE_MAX:  # clients repeat their presence every 15 s
            self._presence_queue[name, client] = message
            self._has_presence.set()

    async def _send_presence(self) -> None:
        has_warned = False
        while await self._has_presence.wait():
            self._has_presence.clear()
            queued = self._presence_queue
            self._presence_queue = {}
            try:
                for (name, _), message in queued.items():
                    await self._node.publish(self._topic, [name, message])
            except MeshError as error:
                if not has_warned and not isinstance(error, Closed):
                    has_warned = True
                    log.warning("presence does not reach other nodes: %s", error)
            await asyncio.sleep(PRESENCE_S)

    async def _receive_presence(self) -> None:
        with suppress(Closed, AccessDenied):  # the watch of the space ends for the same cause
            async with self._node.subscribe(self._topic, returns=tuple[str, bytes]) as messages:
                async for published in messages:
                    name, message = published.body
                    if name not in self._loaded or published.sender == self._node.id:
                        continue
                    try:
                        self._loaded[name].on_node_message(message)
                    except InvalidMessage as error:
                        self._refusals.add(f"presence from node {published.sender.short}: {error}")

    async def _tick(self) -> None:
        while True:
            await asyncio.sleep(TICK_S)
            self._unload_idle()
            for room in self._loaded.values():
                room.on_tick()


def _below_mount(scope: Scope) -> str:
    path: str = scope["path"]
    mount = scope.get("root_path", "")
    if not path.startswith(mount + "/"):  # a proxy has removed the prefix that `FastAPI(root_path=…)` names
        mount = mount.removeprefix(scope.get("app_root_path", ""))
    return path.removeprefix(mount).removeprefix("/")


def _check_name(name: str) -> None:
    if not (name.isprintable() and 0 < len(name.encode()) <= NAME_BYTES_MAX):
        raise ValueError(f"the name of a room must be 1 to {NAME_BYTES_MAX} bytes of printable text, got {name!r:.300}")
