"""The former place of ``Mailbox``."""

from mesh.messaging.durable.outbox import Mailbox

__all__ = ["Mailbox"]
