"""Messages between nodes: requests, streams, durable messages and topics. See ``docs/guides/messages.md``."""

from gossamer.mesh.messaging.content.received import Message, Request

__all__ = ["Message", "Request"]
