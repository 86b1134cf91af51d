"""The pairing protocol (no I/O): a member gives the secret, or an invitation, to a node that knows its short code.

    joiner   KNOCK     in place of the Hello of ``handshake``
    member   Offer     its key, the name of the mesh, the name in the invitation, the code's tries and age
    joiner   Start     its key and name, and SPAKE2's first message
    member   Reply     SPAKE2's second message
    joiner   Proof     a MAC and a signature of the transcript
    member   Sealed    the grant, encrypted, and a signature of the transcript
    member   Refused   a reason word, instead of any of these

SPAKE2 (Abdalla and Pointcheval 2005, as the library ``spake2`` has it) gives both sides the same key only if they have
the same code. An eavesdropper cannot test any guess at the code, and an attacker who takes part can test one in each
exchange. So each side counts a try before it sends its message of SPAKE2, however the exchange ends.

SPAKE2's identities are the keys of the two nodes. The transcript is Offer, Start and Reply as they were sent. The MAC
is the joiner's key confirmation, and the encryption is the member's. Nothing depends on TLS.
"""

import hashlib
import hmac
import re
from collections.abc import Callable
from typing import Annotated, Any, Literal

import msgspec
import nacl.exceptions
import nacl.secret
from msgspec import Meta

from gossamer.transport.errors import TransportError
from gossamer.transport.handshake import Refused
from gossamer.transport.identity import Identity, NodeId, framed, verify

DIGITS = 8
TRIES_MAX = 3
LIFETIME_MS = 600_000
MESSAGE_BYTES_MAX = 64 << 10  # an invitation has about 1 KiB; checked before anything is decoded
PURPOSE = b"pairing"

type Entropy = Callable[[int], bytes]
type End = Literal["used", "expired", "no-tries", "withdrawn"]  # of a code; each is also a reason word
WRONG_CODE = "wrong-code"
MALFORMED = "malformed"

_Key = Annotated[bytes, Meta(min_length=32, max_length=32)]
_Name = Annotated[str, Meta(max_length=256)]
_Signature = Annotated[bytes, Meta(min_length=64, max_length=64)]
_Spake = Annotated[bytes, Meta(min_length=33, max_length=33)]  # the side, and a point of the curve


class PairingFailed(TransportError):
    """The exchange has ended without a grant. ``reason`` is the word that a member sends for it."""

    def __init__(self, reason: str) -> None:
        super().__init__(reason)
        self.reason = reason


class _Message(msgspec.Struct, frozen=True, array_like=True):
    pass


class Offer(_Message, frozen=True, tag=8):
    """The member's first message, authenticated only at the end. ``invited`` is empty if the grant is a secret."""

    key: _Key
    mesh: _Name
    invited: _Name
    tries_left: Annotated[int, Meta(ge=1, le=TRIES_MAX)]
    age_ms: int = 0  # of the code


class Start(_Message, frozen=True, tag=9):
    key: _Key
    name: _Name
    spake: _Spake


class Reply(_Message, frozen=True, tag=10):
    spake: _Spake


class Proof(_Message, frozen=True, tag=11):
    mac: _Key
    signature: _Signature


class Sealed(_Message, frozen=True, tag=12):
    box: bytes
    signature: _Signature


_encode = msgspec.msgpack.Encoder(enc_hook=bytes).encode
_decode = msgspec.msgpack.Decoder(Offer | Start | Reply | Proof | Sealed | Refused).decode


def new_code(entropy: Entropy) -> str:
    """Return a random code. It is reduced from 128 bits, so its modulo bias is below 2**-100."""
    return f"{int.from_bytes(entropy(16)) % 10**DIGITS:0{DIGITS}}"


def read_code(typed: str) -> str:
    """The digits of a code, with or without dashes and spaces between them. Raises ``ValueError``."""
    digits = re.sub(r"[\s-]", "", typed)
    if not re.fullmatch(rf"[0-9]{{{DIGITS}}}", digits):
        raise ValueError(f"a pairing code must have {DIGITS} digits; run `gossamer pair` on a member to get one")
    return digits


class Code:
    """A member's code, and the ``grant`` that it is good for: the secret, or the invitation for the name ``invited``.

    Law: at most ``TRIES_MAX`` exchanges begin, at most one of them gets the grant, and none after ``LIFETIME_MS``.
    """

    def __init__(self, digits: str, now_ms: int, *, mesh: str, grant: str, invited: str = "") -> None:
        self.digits = digits
        self.mesh = mesh
        self.grant = grant
        self.invited = invited
        self.expires_ms = now_ms + LIFETIME_MS
        self.tries_left = TRIES_MAX  # exchanges that may still begin
        self._failures = 0
        self._end: End | None = None

    def end(self, now_ms: int) -> End | None:
        """Return why the code is no longer valid, or None while it is."""
        if now_ms >= self.expires_ms:
            self.close("expired")
        return self._end

    def close(self, end: End) -> None:
        """Invalidate the code. If it is already invalid, the first reason is kept."""
        self._end = self._end or end

    def check(self, now_ms: int, *, needs_try: bool) -> None:
        """Raise ``PairingFailed`` unless the code is valid and, with ``needs_try``, has a try left."""
        if end := self.end(now_ms):
            raise PairingFailed(end)
        if needs_try and not self.tries_left:
            raise PairingFailed("no-tries")

    def count_failure(self) -> None:
        """An exchange that had begun has ended without the grant."""
        self._failures += 1
        if self._failures == TRIES_MAX:
            self.close("no-tries")


class MemberExchange:
    """The member's side of one exchange. Send ``offer``, then what ``receive`` returns, and call ``close`` at the end.

    Raises ``PairingFailed``, and the exchange is then over.
    """

    def __init__(self, code: Code, identity: Identity, entropy: Entropy, now_ms: int) -> None:
        code.check(now_ms, needs_try=True)
        self._code = code
        self._identity = identity
        self._entropy = entropy
        self._transcript: _Transcript | None = None  # from the Reply until the one Proof that may follow it
        age_ms = now_ms - (code.expires_ms - LIFETIME_MS)
        self.offer = _encode(Offer(identity.id, code.mesh, code.invited, code.tries_left, age_ms))
        self.joiner: Start | None = None  # set when the try is counted; its key is proven once ``is_granted``
        self.is_granted = False

    def receive(self, raw: bytes, now_ms: int) -> bytes:
        """The answer to the joiner's next message."""
        if self.joiner is None:
            return self._on_start(raw, now_ms)
        return self._on_proof(self.joiner, raw, now_ms)

    def close(self) -> None:
        """Call this once, however the exchange has ended."""
        self._transcript = None
        if self.joiner is not None and not self.is_granted:
            self._code.count_failure()

    def _on_start(self, raw: bytes, now_ms: int) -> bytes:
        from spake2 import SPAKE2_B

        start = _read(raw, Start)
        self._code.check(now_ms, needs_try=True)
        self._code.tries_left -= 1
        self.joiner = start
        spake = SPAKE2_B(self._code.digits.encode(), start.key, self._identity.id, entropy_f=self._entropy)
        reply = _encode(Reply(spake.start()))
        self._transcript = _Transcript(_finish(spake, start.spake), self.offer, raw, reply)
        return reply

    def _on_proof(self, joiner: Start, raw: bytes, now_ms: int) -> bytes:
        transcript = self._transcript
        self._transcript = None
        if transcript is None:
            raise PairingFailed(MALFORMED)
        proof = _read(raw, Proof)
        # Another exchange may have used the code since this one began.
        self._code.check(now_ms, needs_try=False)
        if not hmac.compare_digest(proof.mac, transcript.mac):
            raise PairingFailed(WRONG_CODE)
        transcript.check_signature(b"joiner", NodeId(joiner.key), proof.signature, self._identity)
        self._code.close("used")
        self.is_granted = True
        box = transcript.box.encrypt(self._code.grant.encode(), self._entropy(transcript.box.NONCE_SIZE))
        return _encode(Sealed(bytes(box), transcript.sign(b"member", self._identity)))


def read_offer(raw: bytes) -> Offer:
    """The member's answer to ``KNOCK``. It costs no try. Raises ``PairingFailed``."""
    return _read(raw, Offer)


class JoinerExchange:
    """The joiner's side of one exchange, which is one try. Send ``start``, then what ``prove`` returns.

    Raises ``PairingFailed``, and the exchange is then over.
    """

    def __init__(self, digits: str, offer: bytes, identity: Identity, name: str, entropy: Entropy) -> None:
        from spake2 import SPAKE2_A

        self._offer = offer
        self._member = NodeId(read_offer(offer).key)
        self._identity = identity
        self._spake = SPAKE2_A(digits.encode(), identity.id, self._member, entropy_f=entropy)
        self.start = _encode(Start(identity.id, name, self._spake.start()))

    def prove(self, raw: bytes) -> bytes:
        """The answer to the member's Reply."""
        key = _finish(self._spake, _read(raw, Reply).spake)
        self._transcript = _Transcript(key, self._offer, self.start, raw)
        return _encode(Proof(self._transcript.mac, self._transcript.sign(b"joiner", self._identity)))

    def open(self, raw: bytes) -> str:
        """The grant in the member's last message."""
        sealed = _read(raw, Sealed)
        self._transcript.check_signature(b"member", self._member, sealed.signature, self._identity)
        try:
            return self._transcript.box.decrypt(sealed.box).decode()
        except nacl.exceptions.CryptoError, UnicodeDecodeError:
            raise PairingFailed("bad-proof") from None


class _Transcript:
    """What both sides derive from SPAKE2's ``key`` and from the ``messages`` so far."""

    def __init__(self, key: bytes, *messages: bytes) -> None:
        self._bytes = framed(*messages)
        self.mac = self._derive(key, b"gossamer-confirm")
        self.box = nacl.secret.SecretBox(self._derive(key, b"gossamer-grant"))

    def _derive(self, key: bytes, label: bytes) -> bytes:
        return hashlib.blake2b(self._bytes, digest_size=32, key=key, person=label).digest()

    def sign(self, role: bytes, identity: Identity) -> bytes:
        return identity.sign(PURPOSE, b"", role + self._bytes)

    def check_signature(self, role: bytes, signer: NodeId, signature: bytes, own: Identity) -> None:
        if not verify(own.suite, signer, PURPOSE, b"", role + self._bytes, signature):
            raise PairingFailed("bad-proof")


def _finish(spake: Any, message: bytes) -> bytes:
    """SPAKE2's key. The library refuses a message of the own side, and a point that is not in its group."""
    from spake2 import SPAKEError
    from spake2.ed25519_basic import NotOnCurve

    try:
        key: bytes = spake.finish(message)
    except SPAKEError, NotOnCurve, ValueError:
        raise PairingFailed(MALFORMED) from None
    return key


def _read[M: _Message](raw: bytes, kind: type[M]) -> M:
    if len(raw) > MESSAGE_BYTES_MAX:
        raise PairingFailed(MALFORMED)
    try:
        message = _decode(raw)
    except msgspec.MsgspecError, RecursionError, ValueError:
        raise PairingFailed(MALFORMED) from None
    is_from_member = kind in (Offer, Reply, Sealed)
    if isinstance(message, Refused) and is_from_member:
        raise PairingFailed(message.reason)
    if not isinstance(message, kind):
        raise PairingFailed(MALFORMED)
    return message
