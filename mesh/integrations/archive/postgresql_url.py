"""Parses PostgreSQL archive URLs, in the dialects of libpq, JDBC, SQLAlchemy and Prisma.

Source  PostgreSQL's manual, "Connection Strings" and "SSL Support".
"""

import os
from dataclasses import replace
from pathlib import Path
from typing import Any
from urllib.parse import quote, urlencode

from gossamer.mesh.base.urls.tls import check_readable, load_context
from gossamer.mesh.base.urls.url import Url, is_socket

PORT = 5432
POOLER_PORTS = (6432, 6543)  # ports of PgBouncer, and of Supabase's pooler for transactions
SSL_MODES = ("disable", "allow", "prefer", "require", "verify-ca", "verify-full")
SESSIONS = ("any", "read-write", "read-only", "primary", "standby", "prefer-standby")

# These tune the pools and probes of other clients. A node has one connection, which it checks itself. Its text is
# always UTF-8, and its TLS has no compression.
WITHOUT_EFFECT = (
    "connection_limit", "pool_timeout", "pool_mode", "supa", "workaround", "keepalives", "keepalives_idle",
    "keepalives_interval", "keepalives_count", "tcp_user_timeout", "load_balance_hosts", "client_encoding",
    "sslcompression", "sslsni",
)  # fmt: skip
OPTIONS = (
    "sslmode", "ssl", "sslrootcert", "sslcert", "sslkey", "sslnegotiation", "channel_binding", "gssencmode", "host",
    "port", "user", "dbname", "options", "schema", "application_name", "connect_timeout", "target_session_attrs",
    "statement_cache_size", "pgbouncer", "passfile", "hostaddr", "fallback_application_name",
    "ssl_min_protocol_version", *WITHOUT_EFFECT,
)  # fmt: skip


class PostgresUrl:
    """A validated PostgreSQL URL.

    Raises ``InvalidUrl``. Without a host, ``addresses`` leaves the choice to PGHOST and the usual local sockets.
    """

    def __init__(self, url: Url) -> None:
        self._url = url
        self.addresses = _addresses(url)
        self.connect_timeout_s = url.number("connect_timeout", 0)
        is_pooled = url.flag("pgbouncer", any(port in POOLER_PORTS for _, port in self.addresses))
        self._cache_size = url.integer("statement_cache_size", 0 if is_pooled else 100, most=10_000)
        self._session = url.choice("target_session_attrs", SESSIONS, "read-write" if self.addresses[1:] else "any")
        self._is_direct = url.choice("sslnegotiation", ("postgres", "direct")) == "direct"
        url.choice("gssencmode", ("disable", "prefer"))  # asyncpg cannot encrypt with GSSAPI, so "require" is refused
        # Python refuses versions before 1.2 anyway. A higher minimum would not be kept, so it is refused.
        url.choice("ssl_min_protocol_version", ("tlsv1", "tlsv1.1", "tlsv1.2"))
        self._trusts_system = url.options.get("sslrootcert") == "system"
        self._files = {
            "sslrootcert": url.cacert or (None if self._trusts_system else url.file("sslrootcert")),
            "sslcert": url.cert or url.file("sslcert"),
            "sslkey": url.key or url.file("sslkey"),
        }
        self._ssl_mode = self._effective_ssl_mode()

    def _effective_ssl_mode(self) -> str:
        """The mode of the URL, or a stricter one if another option needs that."""
        url = self._url
        mode = url.choice("ssl", (*SSL_MODES, "true", "false"))
        mode = url.choice("sslmode", SSL_MODES, {"true": "verify-full", "false": "disable"}.get(mode, mode))
        # asyncpg has no channel binding. A checked certificate and name also prevent a man-in-the-middle attack.
        is_bound = url.choice("channel_binding", ("disable", "prefer", "require")) == "require"
        if url.has_tls or is_bound or self._trusts_system:
            least = "verify-full"
        elif self._files["sslrootcert"]:
            least = "verify-ca"
        elif self._files["sslcert"] or self._is_direct or url.options.get("ssl") == "true":
            least = "require"
        else:
            return mode
        if mode == "disable" and not url.has_tls:
            raise url.invalid(
                "turns TLS off, but has an option that needs it", "Remove sslmode=disable, or that option"
            )
        if any(host is None or is_socket(host) for host, _ in self.addresses):
            raise url.invalid(
                "needs TLS, which a Unix socket does not have", "Give a host, or remove the options for TLS"
            )
        return max(mode or least, least, key=SSL_MODES.index)

    def arguments(self) -> dict[str, Any]:
        """Return the arguments of ``asyncpg.connect`` except the address. Reads files; raises ``AdapterError``."""
        url = self._url
        default_name = url.options.get("fallback_application_name", "gossamer")
        settings = {"application_name": url.options.get("application_name", default_name)}
        if options := url.options.get("options"):
            settings["options"] = options.replace("+-", " -").replace("-c+", "-c ")  # SQLAlchemy's + for a space
        if (schema := url.options.get("schema", "public")) != "public":  # a pooler may refuse the setting
            settings["search_path"] = '"{}"'.format(schema.replace('"', '""'))
        return {
            "user": url.options.get("user") or url.user or None,
            "password": url.password(),
            "passfile": url.file("passfile"),
            "database": url.options.get("dbname") or url.path or None,
            "statement_cache_size": self._cache_size,
            "target_session_attrs": self._session,
            "server_settings": settings,
            "direct_tls": self._is_direct or None,
            **self._tls_arguments(),
        }

    def _tls_arguments(self) -> dict[str, Any]:
        files = {option: path for option, path in self._files.items() if path}
        check_readable({option: path for option, path in files.items() if option in self._url.options})
        default_root = Path(os.path.expanduser("~/.postgresql/root.crt"))  # noqa: PTH111 - also without a home
        has_root = "sslrootcert" in files or os.environ.get("PGSSLROOTCERT") or os.access(default_root, os.F_OK)
        if self._url.has_tls or self._trusts_system or (self._ssl_mode == "verify-full" and not has_root):
            context = load_context(*self._files.values())
            if self._is_direct:
                context.set_alpn_protocols(["postgresql"])
            return {"ssl": context}
        # asyncpg follows libpq's rules for these files, and takes them only in a URL.
        return {"ssl": self._ssl_mode or None, "dsn": f"postgresql://?{urlencode(files)}"}


def _addresses(url: Url) -> list[tuple[str | None, int | None]]:
    port = url.integer("port", 0, least=1, most=65_535)
    # With hostaddr, a certificate is checked against that address, which is stricter than libpq.
    if hosts := url.options.get("hostaddr") or url.options.get("host"):
        if len(url.hosts) == 1:
            port = port or url.hosts[0][1] or 0
        quoted = (quote(host, safe="" if is_socket(host) else ":[]") for host in hosts.split(","))
        url = replace(url, hosts=Url.parse(f"postgresql://{','.join(quoted)}").hosts)
    if not url.hosts:
        return [(None, port or None)]
    return [*url.addresses(port or PORT, sockets=True)]
