"""Messages between nodes: requests, streams, durable messages and topics. ``docs/messages.md`` has their guarantees."""

from mesh.messaging.content.received import Message, Request

__all__ = ["Message", "Request"]
