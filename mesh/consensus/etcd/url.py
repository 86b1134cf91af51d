"""The setting ``consensus="etcd://…"``. No error quotes it, since it may contain a password by mistake."""

from __future__ import annotations

import re
from dataclasses import dataclass
from pathlib import Path
from urllib.parse import unquote

FORM = "etcd://[USER@]HOST[:PORT],…[/PREFIX][?OPTION=FILE&…]"
OPTIONS = ("cacert", "cert", "key", "password_file")  # the first three are named as in etcdctl
PASSWORD_VARIABLE = "GOSSAMER_ETCD_PASSWORD"
PORT = 2379
PREFIX = "gossamer"
PREFIX_BYTES_MAX = 256

_URL = re.compile(
    r"etcd(?P<tls>s?)://(?:(?P<user>[^/?@]+)@)?(?P<hosts>[^/?@]*)(?:/(?P<prefix>[^?@]*))?(?:\?(?P<query>.*))?"
)
_ADDRESS = re.compile(r"(?P<host>[\w-]{1,63}(?:\.[\w-]{1,63})*\.?|\[[0-9a-f:.]+\])(?::(?P<port>\d{1,5}))?", re.ASCII)


@dataclass(frozen=True, slots=True)
class EtcdUrl:
    """``addresses``: ``HOST:PORT`` of each member. ``prefix``: of all keys, with a slash at both ends."""

    addresses: tuple[str, ...]
    prefix: str
    has_tls: bool = False
    user: str = ""
    cacert: Path | None = None
    cert: Path | None = None
    key: Path | None = None
    password_file: Path | None = None

    @classmethod
    def parse(cls, url: str) -> EtcdUrl:
        """Raises ``ValueError``. It reads no file."""
        if re.match(r"[^/]*//[^?@]*:[^?@]*@|.*[?&]password=", url, re.DOTALL):
            raise _invalid(
                f"has a password, which other users of this machine could read. Put it into {PASSWORD_VARIABLE}, or "
                "into a file: etcd://USER@HOST?password_file=FILE"
            )
        if (parts := _URL.fullmatch(url)) is None or not url.isprintable():
            raise _invalid(f"must have the form {FORM}, or etcds://… for TLS")
        files = _files(parts["query"] or "")
        if "key" in files and "cert" not in files:
            raise _invalid("has key= without cert=. Add the file of the client certificate")
        if "password_file" in files and not parts["user"]:
            raise _invalid("has password_file= without a user. Write etcd://USER@HOST")
        prefix = unquote(parts["prefix"] or "").strip("/") or PREFIX
        if len(prefix.encode()) > PREFIX_BYTES_MAX:
            raise _invalid(f"has a prefix of more than {PREFIX_BYTES_MAX} bytes. Choose a shorter one")
        addresses = dict.fromkeys(_address(each, at) for at, each in enumerate(parts["hosts"].split(","), 1))
        has_tls = bool(parts["tls"]) or "cacert" in files or "cert" in files
        return cls(tuple(addresses), f"/{prefix}/", has_tls, unquote(parts["user"] or ""), **files)


def _address(text: str, position: int) -> str:
    found = _ADDRESS.fullmatch(text.strip().lower())
    if found is None or not 0 < (port := int(found["port"] or PORT)) < 65536:
        raise _invalid(f"has an invalid address at position {position}. Write HOST, HOST:PORT or [IPV6]:PORT")
    return f"{found['host']}:{port}"


def _files(query: str) -> dict[str, Path]:
    files = {}
    for option in filter(None, query.split("&")):
        name, _, value = option.partition("=")
        if name not in OPTIONS:
            raise _invalid(f"has an unknown option. The options are {', '.join(OPTIONS)}")
        if name in files or not (path := unquote(value)) or "\0" in path:
            raise _invalid(f"needs exactly one file for {name}=")
        try:
            files[name] = Path(path).expanduser().absolute()
        except RuntimeError:
            raise _invalid(f"names an unknown home directory in {name}=. Write the full path") from None
    return files


def _invalid(fault: str) -> ValueError:
    return ValueError(f"the URL of etcd {fault}")
