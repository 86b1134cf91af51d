"""A y-websocket client without a socket. It is written with pycrdt alone."""

from __future__ import annotations

import asyncio

from pycrdt import (
    Decoder,
    Doc,
    Text,
    create_awareness_message,
    create_sync_message,
    create_update_message,
    handle_sync_message,
    merge_updates,
    read_message,
    write_message,
)

from gossamer.sim import SimNode, World
from gossamer.sim.convergence import everybody_sees_everybody
from gossamer.yjs import Permit, Rooms


def text_of(doc: Doc) -> Text:
    return doc.get("text", type=Text)


def serving(world: World, count: int, **options) -> tuple[list[SimNode], list[Rooms]]:
    members = world.spawn(count)
    world.run_until(everybody_sees_everybody)
    return members, [Rooms(member.node, **options) for member in members]


class Channel:
    """One connection of an editor."""

    def __init__(self, editor: Editor) -> None:
        self.editor = editor
        self.to_server: asyncio.Queue[bytes | None] = asyncio.Queue()
        self.code: int | None = None
        self.reason = ""
        self.is_stalled = False

    async def receive(self) -> bytes | None:
        return await self.to_server.get()

    async def send(self, message: bytes) -> None:
        if self.is_stalled:
            await asyncio.Event().wait()
        self.editor.on_message(message)

    async def close(self, code: int, reason: str) -> None:
        self.code = code
        self.reason = reason


class Editor:
    def __init__(self, client: int) -> None:
        self.doc = Doc(client_id=client)
        self.text = text_of(self.doc)
        self.channel = Channel(self)
        self.received: list[bytes] = []
        self.presence: dict[int, bytes] = {}
        self.text_at_sync: str | None = None
        self._updates = b"\0\0"

    def connect(self, world: World, member: SimNode, rooms: Rooms, name: str = "note", **permit) -> Editor:
        self.send(None)
        self.channel = Channel(self)
        self.send(create_sync_message(self.doc))
        world.start_in(member, rooms.serve(self.channel, name, Permit(**permit)))
        world.run_for(0.1)
        return self

    def send(self, message: bytes | None) -> None:
        self.channel.to_server.put_nowait(message)

    def edit(self, start: int, end: int, text: str) -> None:
        self.send(create_update_message(splice(self.doc, start, end, text)))

    def announce(self, clock: int, state: bytes, client: int | None = None) -> None:
        self.send(create_awareness_message(bytes([1, client or self.doc.client_id, clock]) + write_message(state)))

    def on_message(self, message: bytes) -> None:
        self.received.append(message)
        if message[:2] == b"\0\0":
            self.send(handle_sync_message(message[1:], self.doc))
        elif message[0] == 0:
            # Unlike Yjs, pycrdt may forget an update that came before its cause.
            self._updates = merge_updates(self._updates, read_message(message[2:]))
            self.doc.apply_update(self._updates)
            if message[1] == 1:
                self.text_at_sync = str(self.text)
        elif message[0] == 1:
            entries = Decoder(read_message(message[1:]))
            for _ in range(entries.read_var_uint()):
                client = entries.read_var_uint()
                entries.read_var_uint()
                self.presence[client] = entries.read_message()


def splice(doc: Doc, start: int, end: int, inserted: str) -> bytes:
    """Replace a range of bytes, and return the update of just that."""
    updates = [b"\0\0"]
    text = text_of(doc)
    subscription = doc.observe(lambda event: updates.append(event.update))
    text[start:end] = inserted
    doc.unobserve(subscription)
    return updates[-1]
