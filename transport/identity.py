"""Node keys, node ids and signatures (Ed25519).

A node's id is its public key, so a signature can be checked without any directory of keys. A node appends its writes to
a log. The pair (key, log id) is the log's origin, and the text form of the origin is the actor in the CRDTs.
"""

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
# The prefix of new log ids; the other 40 bits are random. The writer of such a log records under which mesh id it has
# signed. So no frame of it is accepted with the claim that this id is unknown (``SignedFrame.is_vouched``).
LOG_BEGINS = b"\xf0\x9f\x96"


@lru_cache(4096)  # encoding takes 5 us, and the same few ids recur
def _base32(raw: bytes) -> str:
    return base64.b32encode(raw).decode("ascii").rstrip("=").lower()


class _Id(bytes):
    """Base class of ids, which are bytes and are shown as text."""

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
            raise ValueError(f"a node id must have {KEY_BYTES} bytes, got {len(raw)}")
        return super().__new__(cls, raw)

    @classmethod
    def parse(cls, text: str) -> NodeId:
        """Return the id that has the text form ``text``. Raises ``ValueError`` if the text is not valid."""
        if len(text) != NODE_TEXT_CHARS:
            raise ValueError(f"a node id must have {NODE_TEXT_CHARS} characters, got {len(text)}")
        node = cls(base64.b32decode(text.upper() + "===="))
        if str(node) != text.lower():  # base32 ignores the last bits, but an id must have only one spelling
            raise ValueError(f"invalid last character in node id {text}")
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
            raise ValueError(f"an origin must have {KEY_BYTES + LOG_BYTES} bytes, got {len(raw)}")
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
            raise ValueError(f"an origin must have {NODE_TEXT_CHARS + LOG_TEXT_CHARS} characters, got {len(text)}")
        node = text[:NODE_TEXT_CHARS]
        log = text[NODE_TEXT_CHARS:]
        origin = cls.of(NodeId.parse(node), base64.b32decode(log.upper() + "==="))
        if str(origin) != text.lower():
            raise ValueError(f"invalid last character in origin {text}")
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
    """Return an interned origin, which a dict finds without comparing its bytes."""
    return Origin(raw)


@lru_cache(4096)
def _text_of(origin: bytes) -> str:
    return _base32(origin[:KEY_BYTES]) + _base32(origin[KEY_BYTES:])


@lru_cache(4096)
def _node_of(origin: bytes) -> NodeId:
    return NodeId(origin[:KEY_BYTES])


class Suite(Hashable, Protocol):
    """The cryptographic functions of a node. They are Ed25519, unless the simulator replaces them with faster ones."""

    def keypair(self, seed: bytes) -> tuple[bytes, bytes]:
        """Derive the 32-byte public key and the opaque secret key from a 32-byte seed, deterministically."""

    def sign(self, secret: bytes, message: bytes) -> bytes:
        """Return the deterministic 64-byte signature of ``message``."""

    def verify(self, public: bytes, message: bytes, signature: bytes) -> bool:
        """Whether ``signature`` is valid for ``message`` and the key ``public``. It never raises, for any bytes."""

    def agree(self, secret: bytes, public: bytes) -> bytes | None:
        """Return the 32-byte shared secret of two key pairs (Diffie-Hellman), or None if ``public`` is invalid."""


class Ed25519:
    """The real suite, on libsodium (strict verification, so signatures are not malleable).

    Signing and verifying call libsodium directly, because PyNaCl's wrappers copy the message and raise exceptions. That
    saves 3 of 60 us with warm processor caches, and 40 of 120 us with cold ones, as after an idle millisecond.
    """

    def keypair(self, seed: bytes) -> tuple[bytes, bytes]:
        public, secret = sodium.crypto_sign_seed_keypair(seed)
        return bytes(public), bytes(secret)

    def sign(self, secret: bytes, message: bytes) -> bytes:
        if len(secret) != SECRET_BYTES:
            raise ValueError(f"a secret key must have {SECRET_BYTES} bytes, got {len(secret)}")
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
        except nacl.exceptions.CryptoError, ValueError, TypeError:
            return None  # the key is not on the curve, or has a small order


ED25519 = Ed25519()


@dataclass(frozen=True, slots=True)
class Mesh:
    """The name of a mesh, and the keys that ``mesh_keys`` derives from its name and secret."""

    name: str
    tag: bytes  # 8 public bytes, which only distinguish the meshes on a LAN
    id: bytes  # 16 bytes that depend on the secret, and that the signatures of frames cover
    proof_key: bytes | None  # the key of the handshake's MAC; None in an open mesh

    @property
    def key_without_secret(self) -> bytes:
        """The ``proof_key`` of the nodes that have dropped this mesh's secret. No secret leads to it."""
        return self.id * 2

    def __repr__(self) -> str:  # the default would put the keys into logs
        return f"Mesh({self.name!r}, {'open' if self.proof_key is None else 'secret'})"


class Identity:
    """A node's own key pair.

    Every signature covers ``purpose``, the mesh id and the message, so nothing signed for one purpose or mesh
    verifies for another. The seed is never shown, not even by ``repr``.
    """

    __slots__ = ("_secret", "_sign", "id", "suite")

    def __init__(self, seed: bytes, suite: Suite = ED25519) -> None:
        if len(seed) != KEY_BYTES:
            raise ValueError(f"a seed must have {KEY_BYTES} bytes, got {len(seed)}")
        public, self._secret = suite.keypair(seed)
        self.id = NodeId(public)
        self.suite = suite
        self._sign: Callable[[bytes, bytes], bytes] = suite.sign

    def sign(self, purpose: bytes, mesh_id: bytes, message: bytes) -> bytes:
        """This node's signature of ``message`` for ``purpose`` in the mesh ``mesh_id``."""
        return self._sign(self._secret, signed_bytes(purpose, mesh_id, message))

    def sign_token(self, token: str) -> bytes:
        """Sign a JWS (RFC 7515), given as ``HEADER.PAYLOAD``, for verifiers outside the mesh. Raises ``ValueError``."""
        # "ey" starts the base64 of a JSON object. All else that this key signs starts with the prefix of
        # ``signed_bytes``, so a token cannot be used to obtain such a signature.
        if not token.startswith("ey"):
            raise ValueError("a token must be a base64 JSON header and a base64 payload, joined by a dot")
        return self._sign(self._secret, token.encode("ascii"))

    def agree(self, purpose: bytes, mesh_id: bytes, other: NodeId) -> bytes | None:
        """Derive a key for ``purpose`` that only this node and ``other`` know. Returns None if ``other`` is invalid."""
        shared = self.suite.agree(self._secret, other)
        if shared is None:
            return None
        ends = b"".join(sorted((bytes(self.id), bytes(other))))
        return hashlib.blake2b(signed_bytes(purpose, mesh_id, ends), key=shared, digest_size=32).digest()

    def __repr__(self) -> str:
        return f"Identity({self.id.short})"


def signed_bytes(purpose: bytes, mesh_id: bytes, message: bytes) -> bytes:
    """Return ``message`` with its prefix for domain separation. The two lengths make the prefix unambiguous."""
    return b"gossamer-1" + bytes((len(purpose), len(mesh_id))) + purpose + mesh_id + message


def verify(suite: Suite, node: bytes, purpose: bytes, mesh_id: bytes, message: bytes, signature: bytes) -> bool:
    """Whether ``node`` signed ``message`` for ``purpose`` in this mesh. Never raises."""
    return suite.verify(node, signed_bytes(purpose, mesh_id, message), signature)


def framed(*parts: bytes) -> bytes:
    """Join ``parts``, each prefixed with its length, so that different parts never give the same bytes."""
    return b"".join([len(part).to_bytes(4, "big") + part for part in parts])


def fingerprint(*parts: bytes, is_framed: bool = False) -> bytes:
    """Return a 16-byte hash of ``parts``. With ``is_framed``, they are already results of ``framed``."""
    return hashlib.blake2b(b"".join(parts) if is_framed else framed(*parts), digest_size=16).digest()
