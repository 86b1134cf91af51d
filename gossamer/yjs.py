"""Yjs rooms for editors in browsers. Needs ``pip install '.[yjs]'`` in the gossamer checkout.

``Rooms`` serves the y-websocket protocol in an aiohttp or ASGI app, and gives Python the same documents.
"""

from gossamer.extras import importing_extra

with importing_extra("yjs"):
    from gossamer.mesh.integrations.yjs.connection import Permit, Socket
    from gossamer.mesh.integrations.yjs.document import text_offset
    from gossamer.mesh.integrations.yjs.limits import RoomLimits
    from gossamer.mesh.integrations.yjs.rooms import Rooms
    from gossamer.mesh.integrations.yjs.sockets import RoomRequest

__all__ = ["Permit", "RoomLimits", "RoomRequest", "Rooms", "Socket", "text_offset"]
