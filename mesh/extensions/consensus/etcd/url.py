"""The URL of an etcd cluster, for ``consensus`` and for the registry."""

from dataclasses import dataclass
from urllib.parse import quote, urlencode

from gossamer.mesh.base.adapter_errors import InvalidUrl
from gossamer.mesh.base.urls.url import FILE_OPTIONS, Url
from gossamer.transport.address import join_address

FORM = "etcd://[USER@]HOST[:PORT],…[/PREFIX][?OPTION=FILE&…]"
PORT = 2379
PREFIX = "gossamer"
PREFIX_BYTES_MAX = 256


@dataclass(frozen=True, slots=True)
class EtcdUrl:
    """``addresses``: ``HOST:PORT`` of each member. ``prefix``: of all keys, with a slash at both ends. ``server`` has
    the user, the password and the files for TLS."""

    addresses: tuple[str, ...]
    prefix: str
    server: Url

    @property
    def public(self) -> str:
        """The URL without user, password and files, for other members."""
        scheme = "etcds" if self.server.has_tls else "etcd"
        return f"{scheme}://{','.join(self.addresses)}{quote(self.prefix.rstrip('/'))}"

    @property
    def local(self) -> str:
        """The URL with its user and the full paths of its files, for another process on this machine."""
        server = self.server
        user = f"{quote(server.user, safe='')}@" if server.user else ""
        options = {name: value for name in (*FILE_OPTIONS, "password_env") if (value := getattr(server, name))}
        query = f"?{urlencode(options, quote_via=quote)}" if options else ""
        return self.public.replace("://", f"://{user}", 1) + query

    @classmethod
    def parse(cls, text: str) -> EtcdUrl:
        """The setting ``consensus``. Raises ``InvalidUrl``. It reads no file."""
        if not (text.isprintable() and text.startswith(("etcd://", "etcds://"))):
            raise InvalidUrl(f"the URL of etcd must have the form {FORM}, or etcds://… for TLS")
        (url := Url.parse(text)).check_options()
        if url.has_inline_password:
            remedy = f"Put it into {url.password_variable}, or into a file: etcd://USER@HOST?password_file=FILE"
            raise url.invalid("has a password, which other users of this machine could read", remedy)
        return cls.of(url)

    @classmethod
    def of(cls, url: Url) -> EtcdUrl:
        """Raises ``InvalidUrl``."""
        if url.names_password and not url.user:
            raise url.invalid("has a password without a user", "Write etcd://USER@HOST")
        prefix = url.path.strip("/") or PREFIX
        if len(prefix.encode()) > PREFIX_BYTES_MAX:
            raise url.invalid(f"has a prefix of more than {PREFIX_BYTES_MAX} bytes", "Choose a shorter one")
        return cls(tuple(join_address(*each) for each in url.addresses(PORT)), f"/{prefix}/", url)
