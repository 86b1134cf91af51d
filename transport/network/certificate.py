"""The TLS contexts of links: version 1.3 only, with a new self-signed certificate at each start.

The certificate does not identify the node. Both nodes sign its hash in the handshake that runs inside TLS
(``transport.handshake``), so they detect a man in the middle, who has to present another certificate.

Only the key varies, so the certificate is encoded here. Importing ``cryptography`` for it would add
8 MB to every node. This module parses nothing: libsodium signs, and OpenSSL reads the result.
"""

import base64
import hashlib
import ssl

import nacl.bindings as sodium

from gossamer.transport.identity import ED25519
from gossamer.transport.system.memory_file import as_file

# The tags of DER (X.690).
_INTEGER = 0x02
_BIT_STRING = 0x03
_OCTET_STRING = 0x04
_OBJECT_ID = 0x06
_UTF8_STRING = 0x0C
_UTC_TIME = 0x17
_GENERALIZED_TIME = 0x18
_SEQUENCE = 0x30
_SET = 0x31
_EXPLICIT_0 = 0xA0

_ED25519_ID = b"\x2b\x65\x70"  # 1.3.101.112
_COMMON_NAME_ID = b"\x55\x04\x03"  # 2.5.4.3
_NO_UNUSED_BITS = b"\0"  # the first byte of a bit string


def binding_of(certificate_der: bytes) -> bytes:
    """Return the channel binding that both ends of a connection sign: the SHA-256 of the server's certificate."""
    return hashlib.sha256(certificate_der).digest()


def server_context() -> tuple[ssl.SSLContext, bytes]:
    """Return a context with a new key and certificate, and its binding. Where possible, the key stays in memory."""
    public, secret = sodium.crypto_sign_keypair()
    certificate = _certificate(public, secret)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.num_tickets = 0  # no session is resumed, so tickets would only cost two writes
    with as_file(_pem(b"PRIVATE KEY", _private_key(secret)) + _pem(b"CERTIFICATE", certificate)) as path:
        context.load_cert_chain(path)
    return context, binding_of(certificate)


def client_context() -> ssl.SSLContext:
    """Return a context that accepts any certificate, since the handshake inside TLS authenticates the peer."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    return context


def _certificate(public: bytes, secret: bytes) -> bytes:
    """Return a self-signed certificate (RFC 5280, section 4.1) for an Ed25519 key (RFC 8410)."""
    version_3 = _der(_EXPLICIT_0, _der(_INTEGER, b"\2"))
    serial = _der(_INTEGER, b"\1", public[:16])  # the first byte keeps it positive, and its encoding minimal
    algorithm = _der(_SEQUENCE, _der(_OBJECT_ID, _ED25519_ID))
    common_name = _der(_SEQUENCE, _der(_OBJECT_ID, _COMMON_NAME_ID), _der(_UTF8_STRING, b"gossamer"))
    name = _der(_SEQUENCE, _der(_SET, common_name))
    # It is valid from the year 2000 without an end, since a node with a wrong clock must still be reachable.
    validity = _der(_SEQUENCE, _der(_UTC_TIME, b"000101000000Z"), _der(_GENERALIZED_TIME, b"99991231235959Z"))
    key = _der(_SEQUENCE, algorithm, _der(_BIT_STRING, _NO_UNUSED_BITS, public))
    body = _der(_SEQUENCE, version_3, serial, algorithm, name, validity, name, key)
    signature = _der(_BIT_STRING, _NO_UNUSED_BITS, ED25519.sign(secret, body))
    return _der(_SEQUENCE, body, algorithm, signature)


def _private_key(secret: bytes) -> bytes:
    """Return the key in the format PKCS #8 (RFC 8410, section 7)."""
    seed = sodium.crypto_sign_ed25519_sk_to_seed(secret)
    version_1 = _der(_INTEGER, b"\0")
    algorithm = _der(_SEQUENCE, _der(_OBJECT_ID, _ED25519_ID))
    return _der(_SEQUENCE, version_1, algorithm, _der(_OCTET_STRING, _der(_OCTET_STRING, seed)))


def _der(tag: int, *parts: bytes) -> bytes:
    """Encode a value of at most 255 bytes."""
    content = b"".join(parts)
    if len(content) < 0x80:
        return bytes([tag, len(content)]) + content
    return bytes([tag, 0x81, len(content)]) + content


def _pem(label: bytes, der: bytes) -> bytes:
    return b"-----BEGIN %b-----\n%b-----END %b-----\n" % (label, base64.encodebytes(der), label)
