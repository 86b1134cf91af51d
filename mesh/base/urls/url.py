"""Parses the URL of an external server. No error quotes it, since a malformed URL may have its password anywhere."""

from __future__ import annotations

import math
import os
import re
from collections.abc import Iterable, Mapping, MutableMapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import count
from pathlib import Path
from typing import TYPE_CHECKING
from urllib.parse import quote, unquote

from gossamer.crdt.core.decoding import InvalidText, decode_text
from gossamer.mesh.base.adapter_errors import AdapterError, InvalidUrl
from gossamer.transport.address import OTHER_URL, join_address

if TYPE_CHECKING:
    from ssl import SSLContext

FORM = "SCHEME://[USER@]HOST[:PORT],…[/PATH][?OPTION=VALUE&…]"
FILE_OPTIONS = ("cacert", "cert", "key", "password_file")  # the first three are named as in curl and etcdctl
SHARED_OPTIONS = (*FILE_OPTIONS, "password_env", "tls")
PASSWORD_BYTES_MAX = 4096
HIDDEN = "***"

_ALIASES = {"postgres": "postgresql", "rabbitmq": "amqp", "valkey": "redis", "zk": "zookeeper", "sqlite3": "sqlite"}
_ALIASES |= {f"postgresql+{client}": "postgresql" for client in ("asyncpg", "psycopg", "psycopg2", "pg8000")}
_ALIASES |= {"postgres+asyncpg": "postgresql", "sqlite+aiosqlite": "sqlite", "redis+socket": "redis+unix"}
_WITH_TLS = {f"{name}s": name for name in ("amqp", "consul", "etcd", "kafka", "redis", "valkey", "zookeeper", "zk")}
_SECRET_OPTION = re.compile(r"(password|passwd|secret|token)$", re.IGNORECASE)

_URL = re.compile(
    r"(?P<scheme>[A-Za-z][A-Za-z0-9+.-]{0,31})://(?:(?P<user>[^/?:]*)(?::(?P<password>[^/?]*))?@)?(?P<hosts>[^/?@]*)"
    r"(?:/(?P<path>[^?]*))?(?:\?(?P<query>.*))?"
)
_ADDRESS = re.compile(
    r"(?:(?P<name>[\w-]{1,63}(?:\.[\w-]{1,63})*\.?)|\[(?P<ip>[0-9a-f:.]+)\])(?::(?P<port>\d{1,5}))?", re.ASCII
)


@dataclass(frozen=True, slots=True, repr=False)
class Url:
    """The URL of a broker, registry or archive, as a driver receives it. ``str(url)`` has no password.

    - ``scheme``: the usual name of the system, so "redis" also for ``rediss://``, and "postgresql" for ``postgres://``.
    - ``hosts``: each host with its port, or with None. IPv6 addresses have no brackets. A Unix socket is a path.
    - ``path``: decoded, and without its first slash.
    - ``options``: those of the driver. The options for passwords and TLS are not among them.
    - ``has_tls``: the scheme asks for TLS, or the URL has ``tls=true``, ``cacert`` or ``cert``.
    - ``cacert``, ``cert``, ``key``: the files of the authority, the client certificate and its private key.
    """

    scheme: str
    hosts: tuple[tuple[str, int | None], ...] = ()
    path: str = ""
    options: Mapping[str, str] = field(default_factory=dict, hash=False)
    user: str = ""
    has_tls: bool = False
    cacert: Path | None = None
    cert: Path | None = None
    key: Path | None = None
    password_file: Path | None = None
    password_env: str = ""
    _password: str = ""
    _seen: set[str] = field(default_factory=set, compare=False)  # the passwords that were read, for ``hide``
    _files: dict[str, Path] = field(default_factory=dict, compare=False)  # what ``file`` has returned

    @classmethod
    def parse(cls, text: str) -> Url:
        """Raises ``InvalidUrl``. It reads no file."""
        if not isinstance(text, str):
            raise TypeError(f"the URL of a server must be str, not {type(text).__name__}")
        text = text.strip().removeprefix("jdbc:")
        parts = _URL.fullmatch(text)
        if parts is None or not text.isprintable():
            raise InvalidUrl("the URL of a server is malformed", f"Write {FORM}")
        typed = parts["scheme"].lower()
        scheme = _WITH_TLS.get(typed, typed)
        scheme = _ALIASES.get(scheme, scheme)
        if ":" in parts["hosts"] and "@" in (parts["path"] or "") + (parts["query"] or "").partition("=")[0]:
            raise _invalid(scheme, "has an @ after its host", "In a password or a path, write %2F, %3F, %40 for / ? @")
        options = _options(scheme, parts["query"] or "")
        files = {name: _file(scheme, name, options.pop(name)) for name in FILE_OPTIONS if name in options}
        if "key" in files and "cert" not in files:
            raise _invalid(scheme, "has key= without cert=", "Add the file of the client certificate")
        hosts = enumerate(parts["hosts"].split(","), 1) if parts["hosts"] else ()
        asks_for_tls = _flag(scheme, "tls", options.pop("tls", "true" if scheme == "mongodb+srv" else "false"))
        return cls(
            scheme,
            tuple(dict.fromkeys(_host(scheme, host, at) for at, host in hosts)),
            unquote(parts["path"] or ""),
            user=unquote(parts["user"] or ""),
            has_tls=asks_for_tls or typed in _WITH_TLS or "cacert" in files or "cert" in files,
            cacert=files.get("cacert"),
            cert=files.get("cert"),
            key=files.get("key"),
            password_file=files.get("password_file"),
            password_env=options.pop("password_env", ""),
            _password=options.pop("password", "") or unquote(parts["password"] or ""),
            options=options,
        )

    def __str__(self) -> str:
        """For logs, metrics and pages. It leaves out the password, and the options for passwords and TLS."""
        scheme = f"{self.scheme}s" if self.has_tls and f"{self.scheme}s" in _WITH_TLS else self.scheme
        user = f"{quote(self.user, safe='')}@" if self.user else ""
        hosts = (_shown(host, port) for host, port in self.hosts)
        query = "&".join(
            f"{name}={HIDDEN if _SECRET_OPTION.search(name) else quote(value, safe='/:,*')}"
            for name, value in self.options.items()
        )
        path = f"/{quote(self.path, safe='/:,*')}" if self.path else ""
        return f"{scheme}://{user}{','.join(hosts)}{path}{query and '?'}{query}"

    def __repr__(self) -> str:
        return f"<Url {self}>"

    # -- checks, which a driver makes when it is created ---------------------------------------------------------------

    def invalid(self, fault: str, remedy: str) -> InvalidUrl:
        """The error to raise: ``url.invalid("names no queue", "Add ?queue=NAME")``."""
        return _invalid(self.scheme, fault, remedy)

    def check_options(self, *known: str) -> None:
        """Raises ``InvalidUrl`` if the URL has an option other than these, and those for passwords and TLS."""
        if unknown := [name for name in self.options if name not in known]:
            names = ", ".join((*known, *SHARED_OPTIONS))
            raise self.invalid(f"has the unknown option {unknown[0]!r}", f"The options are {names}")

    def addresses(
        self, default_port: int, *, at_most: int | None = None, sockets: bool = False
    ) -> list[tuple[str, int]]:
        """Host and port of each server. Raises ``InvalidUrl`` if there is none, or more than ``at_most``.

        With ``sockets``, a host may be the path of a Unix socket.
        """
        if not sockets and any(is_socket(host) for host, _ in self.hosts):
            raise self.invalid("has a path as its host", f"Write {self.scheme}://HOST[:PORT]")
        if not self.hosts:
            raise self.invalid("has no host", f"Write {self.scheme}://HOST[:PORT]")
        if at_most is not None and len(self.hosts) > at_most:
            raise self.invalid(f"has {len(self.hosts)} hosts", f"Give at most {at_most}")
        return list(dict.fromkeys((host, port or default_port) for host, port in self.hosts))

    def integer(self, name: str, default: int, *, least: int = 0, most: int = 2**63 - 1) -> int:
        """The option ``name`` as a whole number. Raises ``InvalidUrl``."""
        if (text := self.options.get(name)) is None:
            return default
        if not (re.fullmatch(r"-?[0-9]{1,19}", text) and least <= int(text) <= most):
            raise self.invalid(f"has an invalid {name}=", f"Give a whole number from {least} to {most}")
        return int(text)

    def number(self, name: str, default: float, *, least: float = 0, most: float = 86_400) -> float:
        """The option ``name`` as a number, such as seconds. Raises ``InvalidUrl``."""
        try:
            value = float(self.options.get(name, default))
        except ValueError:
            value = math.nan
        if not least <= value <= most:
            raise self.invalid(f"has an invalid {name}=", f"Give a number from {least:g} to {most:g}")
        return value

    def flag(self, name: str, default: bool = False) -> bool:
        """The option ``name`` as true or false. Raises ``InvalidUrl``."""
        return _flag(self.scheme, name, self.options[name]) if name in self.options else default

    def choice(self, name: str, choices: Sequence[str], default: str = "") -> str:
        """The option ``name`` in lower case, which is one of ``choices``. Raises ``InvalidUrl``."""
        if name not in self.options:
            return default
        if (text := self.options[name].lower()) not in choices:
            raise self.invalid(f"has an invalid {name}=", f"Give one of {', '.join(choices)}")
        return text

    def file(self, name: str) -> Path | None:
        """The option ``name`` as an absolute path. Raises ``InvalidUrl``."""
        if name not in self.options:
            return None
        # A driver asks again for each connection, and the program may have changed its directory by then.
        return self._files.setdefault(self.options[name], _file(self.scheme, name, self.options[name]))

    # -- credentials, which a driver reads each time it connects, so that their files can be replaced ------------------

    @property
    def password_variable(self) -> str:
        """The environment variable for the password: that of ``password_env``, or ``GOSSAMER_SCHEME_PASSWORD``."""
        system = {"mongodb+srv": "mongodb", "redis+unix": "redis"}.get(self.scheme, self.scheme)
        return self.password_env or f"GOSSAMER_{re.sub('[^a-z0-9]', '_', system).upper()}_PASSWORD"

    @property
    def has_inline_password(self) -> bool:
        """Whether the password was in the text of the URL."""
        return bool(self._password)

    @property
    def names_password(self) -> bool:
        """Whether the URL has a password, or names a file or a variable with one."""
        return bool(self._password or self.password_file or self.password_env)

    def password(self) -> str | None:
        """The password from ``password_file``, else from the URL, else from ``password_variable``.

        Raises ``AdapterError`` if the URL names a file or a variable that has none.
        """
        if self.password_file is not None:
            found = _read_password(self.password_file)
        else:
            found = self._password or os.environ.get(self.password_variable, "")
        if not found and self.password_env:
            raise AdapterError(f"the variable {self.password_env} has no password", "Set it, or check password_env=")
        self._seen.add(found)
        return found or None

    @property
    def has_padded_password(self) -> bool:
        """Whether the password in ``password_file`` begins or ends with white space, which is rarely meant."""
        with suppress(AdapterError, OSError):
            if self.password_file is not None and self.password_file.is_file():
                password = _read_password(self.password_file)
                return password != password.strip()
        return False

    def required_password(self) -> str:
        """As ``password``, and it also raises ``AdapterError`` if there is none."""
        if (found := self.password()) is None:
            remedy = f"Set {self.password_variable}, or add password_file=FILE to the URL"
            raise AdapterError(f"the user {self.user!r} of {self.scheme} has no password", remedy)
        return found

    def tls(self) -> SSLContext | None:
        """The settings for a connection that checks the server's certificate and name. None without ``has_tls``.

        Raises ``AdapterError`` if a file is unreadable or invalid.
        """
        from gossamer.mesh.base.urls.tls import load_context

        return load_context(self.cacert, self.cert, self.key) if self.has_tls else None

    def hide(self, text: str) -> str:
        """``text`` without the passwords of this URL. Errors of client libraries may quote them."""
        options = (value for name, value in self.options.items() if _SECRET_OPTION.search(name))
        spellings = set(_spellings({self._password, *self._seen, *options} - {""}))
        # The longest goes first. Hiding a password that is a part of another would leave the rest of that one visible.
        for spelling in sorted(spellings, key=len, reverse=True):
            text = text.replace(spelling, HIDDEN)
        return text


def is_url(text: str) -> bool:
    """Whether ``text`` begins like a URL."""
    return re.match(r"\s*[A-Za-z][A-Za-z0-9+.-]*://", text) is not None


def without_passwords(text: str, environment: MutableMapping[str, str]) -> str:
    """``text`` for a command line. The password of each URL in it moves to a new variable of ``environment``, which the
    URL then names. Raises ``InvalidUrl``."""

    def move(found: re.Match[str]) -> str:
        password = Url.parse(found[0])._password
        if not password:
            return found[0]
        names = (f"GOSSAMER_URL_PASSWORD_{number}" for number in count(1))
        variable = next(name for name in names if name not in environment)
        environment[variable] = password
        start, _, query = found[0].partition("?")
        kept = (pair for pair in query.split("&") if pair.partition("=")[0] not in ("", "password", "password_env"))
        start = re.sub(r"(://[^/:]*):[^/]*@", r"\1@", start, count=1)
        return f"{start}?{'&'.join((*kept, f'password_env={variable}'))}"

    return OTHER_URL.sub(move, text)


def hide_passwords(text: str) -> str:
    """``text`` with ``HIDDEN`` for the password and the secret options of a URL. The URL may be malformed."""
    start, mark, query = text.partition("?")
    user = re.search(r"://[^/:]*:", start)
    if user and "@" in query:
        try:
            Url.parse(text)
        except InvalidUrl:
            # The ``?`` may be in the password, or the ``@`` in a secret option, so none of the rest is safe to show.
            return text[: user.end()] + HIDDEN
    start = re.sub(r"(://[^/:]*):.*@", rf"\1:{HIDDEN}@", start, count=1)
    options = []
    for option in query.split("&"):
        name = option.partition("=")[0]
        options.append(f"{name}={HIDDEN}" if _SECRET_OPTION.search(unquote(name)) else option)
    return start + mark + "&".join(options)


def is_socket(host: str) -> bool:
    """Whether this host of a URL is the path of a Unix socket."""
    return host.startswith("/")


def _shown(host: str, port: int | None) -> str:
    return join_address(quote(host, safe="") if is_socket(host) else host, port or 0).removesuffix(":0")


def _spellings(passwords: Iterable[str]) -> Iterable[str]:
    """Yield each password in the forms in which an error may quote it: plain, percent-encoded, and as in ``repr``."""
    for password in passwords:
        raw = password.encode(errors="surrogateescape")
        yield from (password, quote(raw), quote(raw, safe=""), repr(password)[1:-1], repr(raw)[2:-1])


def _host(scheme: str, text: str, position: int) -> tuple[str, int | None]:
    if socket := re.fullmatch(r"(%2[Ff][^:]*)(?::([0-9]{1,5}))?", text):
        path, port = socket.groups()
        return unquote(path), int(port) if port else None
    found = _ADDRESS.fullmatch(text.strip().lower())
    if found is None or not 0 < int(found["port"] or 1) < 65536:
        raise _invalid(scheme, f"has an invalid address at position {position}", "Write HOST, HOST:PORT or [IPV6]:PORT")
    return found["name"] or found["ip"], int(found["port"]) if found["port"] else None


def _options(scheme: str, query: str) -> dict[str, str]:
    options: dict[str, str] = {}
    for position, option in enumerate(filter(None, query.split("&")), 1):
        name, equals, value = option.partition("=")
        if not (equals and re.fullmatch(r"[A-Za-z][\w.-]{0,63}", name, re.ASCII)):
            raise _invalid(scheme, f"has an invalid option at position {position}", "Write NAME=VALUE, and %26 for &")
        if name in options:
            raise _invalid(scheme, f"has {name}= twice", "Give each option once")
        options[name] = unquote(value)
    return options


def _flag(scheme: str, name: str, text: str) -> bool:
    if text.lower() not in ("true", "yes", "1", "false", "no", "0"):
        raise _invalid(scheme, f"has an invalid {name}=", "Give true or false")
    return text.lower() in ("true", "yes", "1")


def _file(scheme: str, name: str, path: str) -> Path:
    if not path or "\0" in path:
        raise _invalid(scheme, f"has no file for {name}=", "Give the path of a file")
    try:
        return Path(path).expanduser().absolute()
    except RuntimeError:
        raise _invalid(scheme, f"names an unknown home directory in {name}=", "Write the full path") from None


def _read_password(path: Path) -> str:
    try:
        with path.open("rb") as file:
            raw = file.read(PASSWORD_BYTES_MAX + 1)
    except OSError as failed:
        raise AdapterError(f"{path} cannot be read: {failed.strerror}", "Check password_file= in the URL") from None
    try:
        found = re.sub(r"\A\s*[\r\n]|[\r\n]\s*\Z", "", decode_text(raw))  # blank lines
    except InvalidText as wrong:
        raise AdapterError(
            f"{path} must hold the password as one line of UTF-8 or UTF-16, but {wrong}",
            "Check that it is the right file, and save it as UTF-8",
        ) from None
    if not found or len(raw) > PASSWORD_BYTES_MAX or "\0" in found:
        raise AdapterError(
            f"{path} must hold the password as one line of UTF-8 or UTF-16", "Check that it is the right file"
        )
    return found


def _invalid(scheme: str, fault: str, remedy: str) -> InvalidUrl:
    return InvalidUrl(f"the URL of {scheme} {fault}", remedy)
