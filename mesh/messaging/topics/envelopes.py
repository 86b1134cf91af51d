"""Encrypts messages on the topics of private namespaces, which any member may relay.

A message is encrypted together with its topic. The resulting envelope is published on the topic ``NAMESPACE.sealed``,
which is called its cover.

A publisher encrypts with a random key for each namespace, and draws a new one when the members that may read the
namespace change. Each envelope carries that key once for each of them, encrypted with the Diffie-Hellman key of the
publisher and that member. So no member has to fetch or store a key. Both layers are XChaCha20-Poly1305.
As with relays, an attacker who learns a node's key later can read what was recorded.
"""

from functools import lru_cache, partial
from typing import NamedTuple

import msgspec
import nacl.bindings as sodium
import nacl.exceptions

from gossamer.mesh.base.errors import ValueRefused
from gossamer.mesh.messaging.topics.pattern import ONE, Pattern
from gossamer.mesh.trust.privacy import Insiders, may_read, of_topic
from gossamer.mesh.trust.trust import Trust
from gossamer.transport.base import FRAME_BYTES_MAX, Env
from gossamer.transport.identity import Identity, Mesh, NodeId

SEALED = ".sealed"  # appended to the namespace, it gives the topic that outsiders see
PURPOSE = b"topic"
KEY_BYTES = 32
NONCE_BYTES = 24
ID_BYTES = 16  # size of a member's id in an envelope
PAIRS_MAX = 4096  # cached keys of pairs: one costs 100 us to compute
ENVELOPE_BYTES_MAX = FRAME_BYTES_MAX - 1024  # the rest is for the head and the signature of the frame


class SealedItem(msgspec.Struct, frozen=True, array_like=True):
    """An encrypted item. ``keys`` has the key of ``box``, encrypted for each member."""

    keys: dict[bytes, bytes]
    box: bytes


class _Key(NamedTuple):
    members: frozenset[NodeId]
    secret: bytes
    wrapped: dict[bytes, bytes]


_decode = msgspec.msgpack.Decoder(SealedItem).decode


class Envelopes:
    """Seals this node's items on private topics, and opens those of other publishers."""

    def __init__(self, env: Env, identity: Identity, mesh: Mesh, trust: Trust) -> None:
        self._env = env
        self._me = identity.id
        self._trust = trust
        self._pair_key = lru_cache(PAIRS_MAX)(partial(identity.agree, PURPOSE, mesh.id))
        self._insiders = Insiders(trust)
        self.on_change = trust.on_change
        self._keys: dict[str, _Key] = {}

    def cover(self, topic: str) -> str | None:
        """Return the topic that outsiders see instead of a private one, or None if ``topic`` is not private."""
        namespace = of_topic(self._trust, topic) if self._trust.private else None
        return namespace and namespace + SEALED

    def listed(self, pattern: Pattern) -> list[str]:
        """The patterns under which publishers find a subscription. They name no private topic."""
        if (cover := self.cover(pattern.text)) is not None:
            return [cover, *filter(pattern.matches, [cover.removesuffix(SEALED)])]
        covers = (namespace + SEALED for namespace in sorted(self._trust.private) if pattern.text.startswith(ONE))
        return [pattern.text, *filter(self.is_inside, covers)]

    def seal(self, cover: str, item: bytes) -> bytes:
        """The envelope for an item. Raises ``ValueRefused``."""
        key = self._key(cover)
        raw = msgspec.msgpack.encode(SealedItem(key.wrapped, self._encrypt(item, cover, key.secret)))
        if len(raw) > ENVELOPE_BYTES_MAX:
            raise ValueRefused(
                f"the encrypted message has {len(raw)} bytes with keys for the {len(key.members)} members of its "
                f"private namespace; the limit is {ENVELOPE_BYTES_MAX}. Put the value into a blob of that namespace"
            )
        return raw

    def is_inside(self, cover: str) -> bool:
        """Whether this node should be able to open envelopes under ``cover``."""
        return self.cover(cover) == cover and may_read(self._trust, self._me, cover.removesuffix(SEALED))

    def open(self, author: NodeId, cover: str, raw: bytes) -> bytes | None:
        """The item in an envelope. None if it is not for this node, or not by ``author``."""
        try:
            envelope = _decode(raw)
            pair_key = self._pair_key(author)
            if pair_key is None or (wrapped := envelope.keys.get(self._me[:ID_BYTES])) is None:
                return None
            return _decrypt(envelope.box, author, cover, _decrypt(wrapped, author, cover, pair_key))
        except msgspec.MsgspecError, nacl.exceptions.CryptoError, RecursionError, ValueError:
            return None

    def _key(self, cover: str) -> _Key:
        members = self._insiders.of(cover.removesuffix(SEALED))
        key = self._keys.get(cover)
        if key is None or key.members != members:  # a member that was removed knows the old key
            key = self._keys[cover] = _Key(members, self._env.entropy(KEY_BYTES), {})
            for member in sorted(members):
                if (pair_key := self._pair_key(member)) is not None:
                    key.wrapped[member[:ID_BYTES]] = self._encrypt(key.secret, cover, pair_key)
        return key

    def _encrypt(self, plain: bytes, cover: str, key: bytes) -> bytes:
        nonce = self._env.entropy(NONCE_BYTES)
        return nonce + sodium.crypto_aead_xchacha20poly1305_ietf_encrypt(plain, self._me + cover.encode(), nonce, key)


def _decrypt(box: bytes, author: NodeId, cover: str, key: bytes) -> bytes:
    if len(box) < NONCE_BYTES + sodium.crypto_aead_xchacha20poly1305_ietf_ABYTES:
        raise ValueError("malformed encrypted message: the ciphertext is too short")
    nonce = box[:NONCE_BYTES]
    text = box[NONCE_BYTES:]
    return sodium.crypto_aead_xchacha20poly1305_ietf_decrypt(text, author + cover.encode(), nonce, key)
