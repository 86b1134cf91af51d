"""Yjs rooms for editors in browsers. Needs ``pip install 'gossamer[yjs]'``.

``Rooms`` serves the y-websocket protocol in an aiohttp or ASGI app, and gives Python the same documents.
"""

from gossamer.shadowing import require_ours

require_ours("mesh", "crdt")

from mesh.base.extensions import require  # noqa: E402

require("yjs", "gossamer.yjs")
try:
    from mesh.extensions.yjs.connection import Permit, Socket
    from mesh.extensions.yjs.document import text_offset
    from mesh.extensions.yjs.limits import RoomLimits
    from mesh.extensions.yjs.rooms import Rooms
    from mesh.extensions.yjs.sockets import RoomRequest
except ModuleNotFoundError as missing:
    missing.add_note("gossamer.yjs needs an extra: pip install 'gossamer[yjs]'")
    raise

__all__ = ["Permit", "RoomLimits", "RoomRequest", "Rooms", "Socket", "text_offset"]
