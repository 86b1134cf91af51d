"""Converts a ``mongodb://`` or ``mongodb+srv://`` archive URL to client arguments.

Source  MongoDB's manual, "Connection String Options".
"""

import re
from dataclasses import replace
from typing import Any
from urllib.parse import quote

from gossamer.mesh.base.urls.tls import check_readable
from gossamer.mesh.base.urls.url import Url, is_socket
from gossamer.mesh.integrations.archive.drivers import checked_prefix
from gossamer.transport.address import join_address

PORT = 27017
SELECTION_MS = 5000  # for finding a server. It is below the supervisor's limit, so that the error has the cause

TLS_FILES = ("tlsCAFile", "tlsCertificateKeyFile")
TLS_CHECKS = ("tlsAllowInvalidCertificates", "tlsAllowInvalidHostnames", "tlsInsecure")
PASSED_ON = (
    "authSource", "authMechanism", "replicaSet", "directConnection", "loadBalanced", "retryWrites", "retryReads",
    "appName", "compressors", "connectTimeoutMS", "socketTimeoutMS", "serverSelectionTimeoutMS", "maxIdleTimeMS",
    "maxPoolSize", "minPoolSize", "wTimeoutMS", "readConcernLevel", "uuidRepresentation", "srvServiceName",
)  # fmt: skip
# A node does not send a row twice, and a mirror compares with what it has written. So rows always go to the journals
# of a majority, or of those that ``w`` names, and are read from the primary.
NEVER_WEAKENED = ("w", "journal", "readPreference", "maxStalenessSeconds")
OPTIONS = (*PASSED_ON, *NEVER_WEAKENED, "ssl", *TLS_FILES, *TLS_CHECKS)

_SPELLINGS = {option.lower(): option for option in OPTIONS} | {"ssl_ca_certs": "tlsCAFile"}


class MongoUrl:
    """A validated MongoDB URL. Raises ``InvalidUrl``."""

    def __init__(self, url: Url) -> None:
        url = replace(url, options={_SPELLINGS.get(name.lower(), name): text for name, text in url.options.items()})
        self.prefix = checked_prefix(url, *OPTIONS)
        if url.key is not None:
            raise url.invalid("has key=", "Put the certificate and its key into one file, and give that as cert=")
        if not re.fullmatch(r'[^/\\. "$\0]{0,63}', url.path):
            raise url.invalid("has an invalid database name", "Use letters, digits, _ and -")
        self._place = f"{url.scheme}://{_hosts(url)}/{quote(url.path, safe='')}"
        self._checks = {name: url.flag(name) for name in TLS_CHECKS if name in url.options}
        cacert = url.cacert or url.file("tlsCAFile")
        cert = url.cert or url.file("tlsCertificateKeyFile")
        has_tls = bool(url.has_tls or cacert or cert or self._checks or url.flag("ssl"))
        if url.flag("ssl", has_tls) != has_tls:
            raise url.invalid("has ssl=false, but also asks for TLS", "Remove one. With mongodb+srv, write tls=false")
        self._url = replace(url, has_tls=has_tls, cacert=cacert, cert=cert)

    def arguments(self) -> dict[str, Any]:
        """Return the client's arguments. Reads the files that the URL names, and raises ``AdapterError``."""
        url = self._url
        writers = url.options.get("w", "1")
        arguments: dict[str, Any] = {
            "host": self._place,
            "serverSelectionTimeoutMS": SELECTION_MS,
            "w": "majority" if writers in ("0", "1") else writers,
            "journal": True,
            "tls": url.has_tls,
            **self._checks,
            **{name: url.options[name] for name in PASSED_ON if name in url.options},
        }
        if url.user:
            arguments |= {"username": url.user, "password": url.password()}
        check_readable({name: url.file(name) for name in TLS_FILES})
        if url.tls():  # it checks the files, and the client takes only their names
            arguments |= {name: str(path) for name, path in zip(TLS_FILES, (url.cacert, url.cert), strict=True) if path}
        return arguments


def _hosts(url: Url) -> str:
    if url.scheme == "mongodb":
        addresses = url.addresses(PORT, sockets=True)
        return ",".join(
            quote(host, safe="") if is_socket(host) else join_address(host, port) for host, port in addresses
        )
    [(host, port)] = url.addresses(0, at_most=1)
    if port:
        raise url.invalid("has a port", "Leave it out, since DNS gives the ports, or write mongodb://")
    return host
