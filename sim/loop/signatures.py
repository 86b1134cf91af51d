"""Signatures in a simulated world: a fast keyed hash instead of Ed25519, or the real ones.

Ed25519 costs 94 us for each signed hop, ten times as much as the rest of a simulated message. The keyed hash costs
about 1 us, and keeps what protocols rely on: signing needs the secret key, and a changed message does not verify.
"""

import hashlib

from gossamer.sim.base.seed import Seed
from gossamer.transport.identity import ED25519, KEY_BYTES, SIGNATURE_BYTES

MEMO_MAX = 200_000  # cached signatures; a full cache is cleared


class KeyedHashSuite:
    """Signs with a keyed hash. It verifies by looking up the secret key, so only keys from this world are valid."""

    def __init__(self, seed: Seed) -> None:
        self._world_key = seed.digest("suite", 32)
        self._secrets: dict[bytes, bytes] = {}  # by public key
        self._publics: dict[bytes, bytes] = {}  # by secret key

    def keypair(self, seed: bytes) -> tuple[bytes, bytes]:
        public = hashlib.blake2b(seed, key=self._world_key, person=b"public", digest_size=KEY_BYTES).digest()
        secret = hashlib.blake2b(seed, key=self._world_key, person=b"secret", digest_size=KEY_BYTES).digest()
        self._secrets[public] = secret
        self._publics[secret] = public
        return public, secret

    def agree(self, secret: bytes, public: bytes) -> bytes | None:
        if secret not in self._publics or public not in self._secrets:
            return None
        ends = b"".join(sorted((self._publics[secret], public)))
        return hashlib.blake2b(ends, key=self._world_key, person=b"agree", digest_size=KEY_BYTES).digest()

    def sign(self, secret: bytes, message: bytes) -> bytes:
        return hashlib.blake2b(message, key=secret, digest_size=SIGNATURE_BYTES).digest()

    def verify(self, public: bytes, message: bytes, signature: bytes) -> bool:
        secret = self._secrets.get(public)
        return secret is not None and self.sign(secret, message) == signature


class CachedEd25519:
    """Real Ed25519, with a cache of the valid signatures that all nodes of a world share.

    The cache covers the key, the message and the signature. So a forgery misses it, and fails the real check.
    """

    def __init__(self) -> None:
        self._known: dict[bytes, None] = {}

    def keypair(self, seed: bytes) -> tuple[bytes, bytes]:
        return ED25519.keypair(seed)

    def sign(self, secret: bytes, message: bytes) -> bytes:
        signature = ED25519.sign(secret, message)
        self._remember(secret[-KEY_BYTES:], message, signature)  # libsodium's secret key ends with the public one
        return signature

    def verify(self, public: bytes, message: bytes, signature: bytes) -> bool:
        if len(public) != KEY_BYTES or len(signature) != SIGNATURE_BYTES:
            return False
        if self._key(public, message, signature) in self._known:
            return True
        good = ED25519.verify(public, message, signature)
        if good:
            self._remember(public, message, signature)
        return good

    def agree(self, secret: bytes, public: bytes) -> bytes | None:
        return ED25519.agree(secret, public)

    @staticmethod
    def _key(public: bytes, message: bytes, signature: bytes) -> bytes:
        digest = hashlib.blake2b(message, digest_size=32)
        digest.update(public + signature)
        return digest.digest()

    def _remember(self, public: bytes, message: bytes, signature: bytes) -> None:
        if len(self._known) >= MEMO_MAX:
            self._known.clear()
        self._known[self._key(public, message, signature)] = None
