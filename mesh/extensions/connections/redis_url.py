"""Parses Redis URLs in the dialects of redis-py and Celery, for the archive and the broker drivers."""

import ssl
from collections.abc import Mapping
from typing import Any

from redis.asyncio import Connection, UnixDomainSocketConnection

from gossamer.mesh.base.urls.tls import check_readable, load_context
from gossamer.mesh.base.urls.url import Url, is_socket

PORT = 6379
TLS_FILES = ("ssl_ca_certs", "ssl_certfile", "ssl_keyfile")
TLS_OPTIONS = ("ssl_cert_reqs", "ssl_check_hostname", *TLS_FILES)
REQUIREMENTS = ("required", "optional", "none", "cert_required", "cert_optional", "cert_none")

# These tune other clients. The supervisor limits the time, checks the connection and retries.
WITHOUT_EFFECT = (
    "socket_timeout", "socket_connect_timeout", "socket_keepalive", "retry_on_timeout", "health_check_interval",
    "max_connections", "decode_responses", "protocol", "family",
)  # fmt: skip
OPTIONS = ("db", "virtual_host", "username", "client_name", "ssl", *TLS_OPTIONS, *WITHOUT_EFFECT)


class _TcpConnection(Connection):  # type: ignore[misc, unused-ignore]
    """Takes its settings for TLS as a ready context, which the client's own class for TLS does not."""

    def __init__(self, *, tls: ssl.SSLContext | None, **others: Any) -> None:
        super().__init__(**others)
        self._tls = tls

    def _connection_arguments(self) -> Mapping[str, Any]:
        return {**super()._connection_arguments(), "ssl": self._tls}


class RedisUrl:
    """``connection_class(**arguments())`` makes a connection. Raises ``InvalidUrl``."""

    def __init__(self, url: Url) -> None:
        self._url = url
        if url.scheme == "redis":
            [(self._host, self._port)] = url.addresses(PORT, at_most=1, sockets=True)
            number = url.path.removesuffix("/") or "0"
        elif url.hosts or not url.path:
            raise url.invalid("names no socket", f"Write {url.scheme}:///PATH?db=0")
        else:
            self._host = f"/{url.path}"
            number = "0"
        if not (number.isascii() and number.isdecimal()):
            raise url.invalid("has a path that is not a database number", "Write redis://HOST/0")
        self.database = url.integer("db", url.integer("virtual_host", int(number)))
        self._files = {name: url.file(name) for name in TLS_FILES}
        self._checks_certificate = not url.choice("ssl_cert_reqs", REQUIREMENTS).endswith("none")
        self._checks_name = url.flag("ssl_check_hostname", self._checks_certificate)
        self._has_tls = url.has_tls or url.flag("ssl") or any(name in url.options for name in TLS_OPTIONS)
        if not self._checks_certificate and (self._checks_name or url.cacert or self._files["ssl_ca_certs"]):
            raise url.invalid("has ssl_cert_reqs=none, but also asks for verification", "Remove one of the two")
        if self._has_tls and is_socket(self._host):
            raise url.invalid("needs TLS, which a Unix socket does not have", "Remove the options for TLS")
        self.connection_class: Any = UnixDomainSocketConnection if is_socket(self._host) else _TcpConnection

    def arguments(self) -> dict[str, Any]:
        """Return the connection's arguments. Reads the files that the URL names, and raises ``AdapterError``."""
        url = self._url
        arguments = {
            "db": self.database,
            "username": url.user or url.options.get("username"),
            "password": url.password(),
            "client_name": url.options.get("client_name"),
            "protocol": 2,
            "socket_timeout": None,
            "socket_connect_timeout": None,
        }
        if is_socket(self._host):
            return {**arguments, "path": self._host}
        return {**arguments, "host": self._host, "port": self._port, "tls": self._tls() if self._has_tls else None}

    def _tls(self) -> ssl.SSLContext:
        url = self._url
        check_readable(self._files)
        cacert, cert, key = self._files.values()
        context = load_context(url.cacert or cacert, url.cert or cert, url.key or key)
        context.check_hostname = self._checks_name
        if not self._checks_certificate:
            context.verify_mode = ssl.CERT_NONE
        return context
