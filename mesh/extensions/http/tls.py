"""TLS of a gateway: its certificate, and callers identified by client certificates."""

import re
import ssl
from collections.abc import Mapping
from datetime import UTC, datetime
from os import PathLike, fspath
from pathlib import Path
from typing import Any

from cryptography import x509
from cryptography.hazmat.primitives.serialization import load_pem_private_key
from cryptography.x509.oid import NameOID

from gossamer.mesh.base.loggers import escaping_logger
from gossamer.mesh.base.pem_files import FILE_BYTES_MAX, for_openssl, plain_pem
from gossamer.mesh.base.pinned_path import PinnedPath
from gossamer.mesh.extensions.http.callers import Caller

log = escaping_logger("gossamer.gateway")

CLIENT = "gossamer.client"  # the key in a connection's state for the name in the client's certificate
KEY = re.compile(rb"-----BEGIN ([A-Z ]*PRIVATE KEY)-----.+?-----END \1-----", re.DOTALL)

File = str | PathLike[str]


class Tls:
    """The TLS settings of a gateway. All files are PEM.

        A2AGateway(node, address, tls=Tls("server.pem", "server.key", clients="callers.pem"))

    - ``certificate``: the server certificate and its intermediate certificates.
    - ``key``: the private key, unless it is in ``certificate``.
    - ``clients``: certificate authorities. Each client then needs a certificate that one of them has signed, and is
      identified by the name in it.

    When the files change, new connections use the new certificate. If the new files are invalid, this is logged and the
    old ones stay in use. Raises ``ValueError`` for an invalid file, and ``OSError`` for an unreadable one.
    """

    def __init__(self, certificate: File, key: File | None = None, *, clients: File | None = None) -> None:
        self._files = [None if file is None else PinnedPath(file) for file in (certificate, key, clients)]
        self._versions = self._stat_files()
        self._latest = self
        self.chain = _read(certificate)
        self.key = self.chain if key is None else _read(key)
        own, *_ = _certificates(self.chain, certificate)
        block = KEY.search(self.key)
        if block is None:
            more = "" if key is not None else ": also give the key file"
            raise ValueError(f"{fspath(key or certificate)} has no private key in PEM{more}")
        self.key = block[0] + b"\n"
        try:
            private = load_pem_private_key(self.key, None)
        except TypeError:
            raise ValueError(
                f"the private key in {fspath(key or certificate)} has a passphrase: store it without one "
                "(openssl pkey -in FILE -out NEW)"
            ) from None
        except ValueError as wrong:
            raise ValueError(f"the private key in {fspath(key or certificate)} cannot be read: {wrong}") from None
        if private.public_key() != own.public_key():
            raise ValueError(
                f"the private key in {fspath(key or certificate)} does not belong to the certificate in "
                f"{fspath(certificate)}"
            )
        self.clients = None if clients is None else _read(clients)
        if clients is not None and self.clients is not None:
            _certificates(self.clients, clients)
        self._paths = PinnedPath(certificate), PinnedPath(key or certificate)

    def _stat_files(self) -> list[tuple[int, int, int]]:
        there = [file() for file in self._files if file is not None]
        found = [each.stat() for each in there if each.exists()]
        return [(each.st_ino, each.st_size, each.st_mtime_ns) for each in found]

    def latest(self) -> Tls:
        """Return the settings with the current content of the files, or the last valid ones."""
        versions = self._stat_files()
        if versions != self._versions:
            self._versions = versions
            certificate, key, clients = (None if file is None else file() for file in self._files)
            assert certificate is not None
            try:
                self._latest = Tls(certificate, key, clients=clients)
            except (OSError, ValueError) as wrong:
                log.warning("cannot use the renewed certificate; keeping the previous one: %s", wrong)
        return self._latest

    def context(self) -> ssl.SSLContext:
        """Return an SSL context for a server with these settings."""
        context = self._context()
        current = self, context

        def choose(connection: ssl.SSLObject, _name: str | None, _context: ssl.SSLContext) -> None:
            nonlocal current
            latest = self.latest()
            if latest is not current[0]:
                current = latest, latest._context()
            connection.context = current[1]

        context.sni_callback = choose  # for each new connection
        return context

    def _context(self) -> ssl.SSLContext:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.minimum_version = ssl.TLSVersion.TLSv1_2
        with for_openssl(self._paths[0]()) as certificate, for_openssl(self._paths[1]()) as key:
            context.load_cert_chain(certificate, key)
        context.set_alpn_protocols(["http/1.1"])
        if self.clients is not None:
            context.load_verify_locations(cadata=self.clients.decode("ascii", "ignore"))
            context.verify_mode = ssl.CERT_REQUIRED
        return context


class Certificates:
    """Identifies callers by their client certificates, which ``Tls(clients=…)`` has verified.

    The name is the common name or, without one, the first alternative name (a URI, a host or a mail address).
    ``namespaces`` maps callers to namespaces; all others use ``default``.
    """

    scheme = "mtls"

    def __init__(self, namespaces: Mapping[str, str] | None = None) -> None:
        self._namespaces = dict(namespaces or {})

    async def identify(self, headers: Mapping[str, str], scope: Mapping[str, Any]) -> Caller | None:
        """Return the caller that sent this request, or None if its certificate has no name."""
        name = scope.get("state", {}).get(CLIENT, "")
        return Caller(name, self._namespaces.get(name, "default")) if name else None


def name_in(certificate: x509.Certificate) -> str:
    """Return the name in a certificate, or "" if it has none."""
    for each in certificate.subject.get_attributes_for_oid(NameOID.COMMON_NAME):
        return str(each.value)
    try:
        names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except x509.ExtensionNotFound:
        return ""
    return next((each.value for each in names if isinstance(each.value, str)), "")


def _read(path: File) -> bytes:
    with Path(path).open("rb") as file:
        raw = file.read(FILE_BYTES_MAX + 1)
    if len(raw) > FILE_BYTES_MAX:
        raise ValueError(f"{fspath(path)} has more than {FILE_BYTES_MAX} bytes: is it the right file?")
    return plain_pem(raw)


def _certificates(raw: bytes, path: File) -> list[x509.Certificate]:
    """Return the certificates in a file. Raises ``ValueError`` unless all of them are valid now."""
    try:
        found = x509.load_pem_x509_certificates(raw)
    except ValueError:
        raise ValueError(f"{fspath(path)} has no certificate in PEM") from None
    now = datetime.now(UTC)
    for each in found:
        if each.not_valid_after_utc < now:
            raise ValueError(f"{fspath(path)}: a certificate expired on {each.not_valid_after_utc:%Y-%m-%d}: renew it")
        if each.not_valid_before_utc > now:
            raise ValueError(
                f"{fspath(path)}: a certificate is valid from {each.not_valid_before_utc:%Y-%m-%d %H:%M} UTC: "
                "check the clock of this machine"
            )
    return found
