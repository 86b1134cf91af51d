"""An administrator's signed advance notice that a right is about to end, as by a revocation.

A notice is encoded like a statement. But it is not stored, and does not affect which writes count.

A member that receives one briefly stops accepting the logs concerned. That keeps writes beyond the last valid position
(the cutoff) from being confirmed or compacted while that is computed (``mesh/state/intake/authorization.py``).
"""

import msgspec

from gossamer.mesh.trust.statements import HASH, KEY
from gossamer.mesh.trust.trust import Trust
from gossamer.transport.identity import KEY_BYTES, SIGNATURE_BYTES, Identity, NodeId, verify

PURPOSE = b"notice"
_BODY_AT = KEY_BYTES + SIGNATURE_BYTES


class Notice(msgspec.Struct, frozen=True, array_like=True):
    """Announces one statement. The fields that are set show which kind it is.

    ``namespace`` announces a ``Privacy``. ``keys`` announces a ``Revocation``, or together with ``grants`` a
    ``Withdrawal``. A notice with none of these announces a ``Closure``.
    """

    nonce: bytes
    keys: tuple[KEY, ...] | None = None
    grants: tuple[HASH, ...] = ()
    namespace: str | None = None

    def sign(self, signer: Identity, trust: Trust) -> bytes:
        body = msgspec.msgpack.encode(self)
        return signer.id + signer.sign(PURPOSE, trust.id, body) + body

    @classmethod
    def read(cls, raw: bytes, trust: Trust) -> Notice | None:
        """Decode a notice. Return None unless a current administrator's key has signed it."""
        signer = raw[:KEY_BYTES]
        signature = raw[KEY_BYTES:_BODY_AT]
        body = raw[_BODY_AT:]
        if signer not in trust.admins or not verify(trust.suite, signer, PURPOSE, trust.id, body, signature):
            return None
        return msgspec.msgpack.decode(body, type=cls)

    def concerns(self, stream: str, author: NodeId, trust: Trust) -> bool:
        """Whether a statement that may end this log has yet to arrive."""
        if self.namespace is not None:
            return self.namespace not in trust.private and stream.startswith(f"{self.namespace}/")
        if self.keys is None:
            return trust.is_mixed and (author not in trust.invitees or trust.invitees[author].role == "reader")
        if author not in self.keys or trust.is_revoked(author):
            return False
        if not self.grants:
            return True
        withdrawn = {right.id for right in trust.grants_so_far(author) if right.cutoffs}
        return not withdrawn.issuperset(self.grants)
