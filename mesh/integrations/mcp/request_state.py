"""The ``requestState`` that a client sends back with a filled form, and the HMAC that protects it.

The key is stored with the task. So every gateway has it, also after a restart or a change of the mesh's secret, which
is not true of the SDK's key. The state needs no expiry and no principal: a question takes one answer, and only from the
task's caller.

Tasks that members have submitted have no key, and stored ones may lack it.
Their HMAC detects only accidental changes.
"""

import hmac

import mcp_types as types
import msgspec
from mcp import MCPError

INVALID = "requestState is not from this server; send it unchanged"


class Round(msgspec.Struct, frozen=True):
    """The content of ``requestState``."""

    task: str
    question: str
    after: int
    number: int
    only_waits: bool = False  # see ``TaskCall``; it needs no HMAC, since the caller may cancel its task anyway
    mac: str = ""

    def encode(self, key: str) -> str:
        return msgspec.json.encode(msgspec.structs.replace(self, mac=self._mac(key))).decode()

    @classmethod
    def decode(cls, state: str) -> Round:
        """Read a state without verifying it. Raises ``MCPError``."""
        try:
            return msgspec.json.decode(state, type=cls)
        except msgspec.DecodeError:
            raise MCPError(types.INVALID_PARAMS, INVALID) from None

    def verify(self, key: str) -> None:
        """Raise ``MCPError`` if the HMAC is wrong or missing."""
        if not hmac.compare_digest(self.mac.encode(), self._mac(key).encode()):
            raise MCPError(types.INVALID_PARAMS, INVALID)

    def _mac(self, key: str) -> str:
        fields = msgspec.json.encode([self.task, self.question, self.after, self.number])
        return hmac.digest(key.encode(), fields, "sha256").hex()
