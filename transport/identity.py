"""Node keys, node ids and signatures (Ed25519).

A node *is* its key. What a node writes goes into its log; the pair (key, log id) is the *origin*, and the
text of an origin is the *actor* of the CRDTs.
"""

from __future__ import annotations

import base64
import hashlib
from collections.abc import Callable, Hashable
from dataclasses import dataclass
from functools import lru_cache
from typing import Protocol

import nacl.bindings as sodium
import nacl.exceptions
from nacl._sodium import ffi, lib

KEY_BYTES = 32
SECRET_BYTES = 64  # libsodium's: the seed, then the public key
LOG_BYTES = 8
SIGNATURE_BYTES = 64
MESH_ID_BYTES = 16
NODE_TEXT_CHARS = 52
LOG_TEXT_CHARS = 13
# The ids of logs begin so since nodes write down under which id of the mesh they signed. So whoever brings a frame of
# such a log knows that one, and is not believed without it (``SignedFrame.is_vouched``). The other 40 bits are drawn.
LOG_BEGINS = b"\xf0\x9f\x96"


@lru_cache(4096)  # the same members all day long, at 5 us each
def _base32(raw: bytes) -> str:
    return base64.b32encode(raw).decode("ascii").rstrip("=").lower()


class _Id(bytes):
    """Bytes that people know by their text form."""

    __slots__ = ()

    def decode(self, encoding: str = "", errors: str = "strict") -> str:
        """Return the text form, unless an encoding is given. Web frameworks, which decode all bytes, thus show that
        form.
        """
        return super().decode(encoding, errors) if encoding else str(self)


class NodeId(_Id):
    """The 32-byte Ed25519 public key of a node. ``str()`` is its text form: base32, 52 characters."""

    __slots__ = ()

    def __new__(cls, raw: bytes) -> NodeId:
        if len(raw) != KEY_BYTES:
            raise ValueError(f"a node id has {KEY_BYTES} bytes, got {len(raw)}")
        return super().__new__(cls, raw)

    @classmethod
    def parse(cls, text: str) -> NodeId:
        """Return the id that has the text form ``text``. Raises ``ValueError`` if the text is not valid."""
        if len(text) != NODE_TEXT_CHARS:
            raise ValueError(f"a node id has {NODE_TEXT_CHARS} characters, got {len(text)}")
        node = cls(base64.b32decode(text.upper() + "===="))
        if str(node) != text.lower():
            raise ValueError(f"no node id ends like {text}")
        return node

    @property
    def short(self) -> str:
        """The first 8 characters of the text form, as shown in logs."""
        return _base32(self[:5])

    def __str__(self) -> str:
        return _base32(self)

    def __repr__(self) -> str:
        return f"NodeId({self.short})"


class Origin(_Id):
    """The id of one log of one node: the node's key and a 64-bit log id, 40 bytes in all.

    ``str()`` returns the actor name that the CRDTs use: the node's text form followed by 13 characters. An actor name
    thus shows which node it belongs to.
    """

    __slots__ = ()

    def __new__(cls, raw: bytes) -> Origin:
        if len(raw) != KEY_BYTES + LOG_BYTES:
            raise ValueError(f"an origin has {KEY_BYTES + LOG_BYTES} bytes, got {len(raw)}")
        return super().__new__(cls, raw)

    @classmethod
    def of(cls, node: bytes, log: bytes) -> Origin:
        """Return the origin of the log ``log`` of ``node``."""
        return cls(node + log)

    @classmethod
    def new(cls, node: bytes, entropy: Callable[[int], bytes]) -> Origin:
        """Return the origin of a new log of ``node``. ``entropy`` supplies the random bytes."""
        return cls(node + LOG_BEGINS + entropy(LOG_BYTES - len(LOG_BEGINS)))

    @classmethod
    def parse(cls, text: str) -> Origin:
        """Return the origin that has the text form ``text``. Raises ``ValueError`` if the text is not valid."""
        if len(text) != NODE_TEXT_CHARS + LOG_TEXT_CHARS:
            raise ValueError(f"an origin has {NODE_TEXT_CHARS + LOG_TEXT_CHARS} characters, got {len(text)}")
        node, log = text[:NODE_TEXT_CHARS], text[NODE_TEXT_CHARS:]
        origin = cls.of(NodeId.parse(node), base64.b32decode(log.upper() + "==="))
        if str(origin) != text.lower():
            raise ValueError(f"no origin ends like {text}")
        return origin

    @property
    def node(self) -> NodeId:
        """The node that writes this log."""
        return _node_of(self)

    @property
    def log(self) -> bytes:
        """The log id, 8 bytes."""
        return bytes(self[KEY_BYTES:])

    def __str__(self) -> str:
        return _text_of(self)

    def __repr__(self) -> str:
        return f"Origin({_base32(self[:5])}/{self.log.hex()[:4]})"


@lru_cache(4096)
def origin_of(raw: bytes) -> Origin:
    """One object for equal origins, which a dict then finds without comparing bytes."""
    return Origin(raw)


@lru_cache(4096)
def _text_of(origin: bytes) -> str:
    return _base32(origin[:KEY_BYTES]) + _base32(origin[KEY_BYTES:])


@lru_cache(4096)
def _node_of(origin: bytes) -> NodeId:
    return NodeId(origin[:KEY_BYTES])


class Suite(Hashable, Protocol):
    """How keys are made, and messages signed and checked. Ed25519 in production; the simulator may stand in."""

    def keypair(self, seed: bytes) -> tuple[bytes, bytes]:
        """Public key (32 bytes) and secret key (opaque) of a 32-byte seed. Always the same for one seed."""

    def sign(self, secret: bytes, message: bytes) -> bytes:
        """64 bytes that only the holder of ``secret`` can make for ``message``. Deterministic."""

    def verify(self, public: bytes, message: bytes, signature: bytes) -> bool:
        """Whether ``signature`` is ``public``'s for ``message``. Never raises, whatever the bytes."""

    def agree(self, secret: bytes, public: bytes) -> bytes | None:
        """32 bytes that the holders of the two secret keys can compute, and nobody else; None when ``public`` is no
        key at all."""


class Ed25519:
    """The real suite, on libsodium (strict verification, so signatures are not malleable).

    Signing and verifying go past PyNaCl's wrappers (its ``nacl.bindings`` are made so too), which copy the message and
    raise: 3 us of 60 where the caches are warm, 40 of 120 where they are not, as after a quiet millisecond.
    """

    def keypair(self, seed: bytes) -> tuple[bytes, bytes]:
        public, secret = sodium.crypto_sign_seed_keypair(seed)
        return bytes(public), bytes(secret)

    def sign(self, secret: bytes, message: bytes) -> bytes:
        if len(secret) != SECRET_BYTES:
            raise ValueError(f"a secret key has {SECRET_BYTES} bytes, got {len(secret)}")
        signed = ffi.new("unsigned char[]", SIGNATURE_BYTES + len(message))
        lib.crypto_sign(signed, ffi.NULL, message, len(message), secret)
        return bytes(ffi.buffer(signed, SIGNATURE_BYTES))

    def verify(self, public: bytes, message: bytes, signature: bytes) -> bool:
        if len(public) != KEY_BYTES or len(signature) != SIGNATURE_BYTES:
            return False
        signed = signature + message
        return bool(lib.crypto_sign_open(ffi.NULL, ffi.NULL, signed, len(signed), public) == 0)

    def agree(self, secret: bytes, public: bytes) -> bytes | None:
        try:
            ours = sodium.crypto_sign_ed25519_sk_to_curve25519(secret)
            theirs = sodium.crypto_sign_ed25519_pk_to_curve25519(public)
            return bytes(sodium.crypto_scalarmult(ours, theirs))
        except (nacl.exceptions.CryptoError, ValueError, TypeError):
            return None  # no point of the curve, or one of small order


ED25519 = Ed25519()


@dataclass(frozen=True, slots=True)
class Mesh:
    """Which mesh, and what proves that one belongs to it.

    ``tag`` is public (it only tells two meshes on one LAN apart); ``id`` goes under every signature and is bound to
    the secret; ``proof_key`` makes the handshake MAC and is ``None`` in an open mesh. Made by ``mesh_keys``.
    """

    name: str
    tag: bytes  # 8 bytes
    id: bytes  # 16 bytes
    proof_key: bytes | None

    def __repr__(self) -> str:  # never the secret
        return f"Mesh({self.name!r}, {'open' if self.proof_key is None else 'secret'})"


class Identity:
    """A node's own key: its id, and the signing of bytes for one stated purpose.

    Every signature covers ``purpose``, the mesh id and the message, so nothing signed for one purpose or mesh
    verifies for another. The seed is never shown, not even by ``repr``.
    """

    __slots__ = ("_secret", "_sign", "id", "suite")

    def __init__(self, seed: bytes, suite: Suite = ED25519) -> None:
        if len(seed) != KEY_BYTES:
            raise ValueError(f"a seed has {KEY_BYTES} bytes, got {len(seed)}")
        public, self._secret = suite.keypair(seed)
        self.id = NodeId(public)
        self.suite = suite
        self._sign: Callable[[bytes, bytes], bytes] = suite.sign

    def sign(self, purpose: bytes, mesh_id: bytes, message: bytes) -> bytes:
        """This node's signature of ``message`` for ``purpose`` in the mesh ``mesh_id``."""
        return self._sign(self._secret, signed_bytes(purpose, mesh_id, message))

    def sign_token(self, token: str) -> bytes:
        """This node's signature of a JWS (RFC 7515), ``HEADER.PAYLOAD``: for those who know nothing of a mesh. It
        begins with the base64 of ``{"``, so no other signature of ours covers the same. Raises ``ValueError``."""
        if not token.startswith("ey"):
            raise ValueError("a token is the base64 of a JSON object, a point, and that of its payload")
        return self._sign(self._secret, token.encode("ascii"))

    def agree(self, purpose: bytes, mesh_id: bytes, other: NodeId) -> bytes | None:
        """A key for ``purpose`` that this node and ``other`` alone can compute; None when ``other`` is no key."""
        shared = self.suite.agree(self._secret, other)
        if shared is None:
            return None
        ends = b"".join(sorted((bytes(self.id), bytes(other))))
        return hashlib.blake2b(signed_bytes(purpose, mesh_id, ends), key=shared, digest_size=32).digest()

    def __repr__(self) -> str:
        return f"Identity({self.id.short})"


def signed_bytes(purpose: bytes, mesh_id: bytes, message: bytes) -> bytes:
    """What a signature really covers: a domain prefix, unambiguous by its lengths, then the message."""
    return b"gossamer-1" + bytes((len(purpose), len(mesh_id))) + purpose + mesh_id + message


def verify(suite: Suite, node: bytes, purpose: bytes, mesh_id: bytes, message: bytes, signature: bytes) -> bool:
    """Whether ``node`` signed ``message`` for ``purpose`` in this mesh. Never raises."""
    return suite.verify(node, signed_bytes(purpose, mesh_id, message), signature)


def framed(*parts: bytes) -> bytes:
    """Each part behind its length."""
    return b"".join([len(part).to_bytes(4, "big") + part for part in parts])


def fingerprint(*parts: bytes, is_framed: bool = False) -> bytes:
    """16 bytes that stand for ``parts``. ``is_framed``: they are what ``framed`` makes of the real ones."""
    return hashlib.blake2b(b"".join(parts) if is_framed else framed(*parts), digest_size=16).digest()
