"""The simulated DNS resolver. It knows the names of a world's machines and ``localhost``, and answers at once."""

import ipaddress
import socket
from typing import Any, Final, NamedTuple

from gossamer.sim.machine.machine import Machine
from gossamer.sim.machine.network import Network
from gossamer.sim.sockets.dial_log import DialLog

ANY: Final = "0.0.0.0"
LOOPBACK: Final = "127.0.0.1"
MAPPED: Final = "::ffff:"
IPV6_FORMS: Final = {ANY: "::", LOOPBACK: "::1"}
ALIASES: Final = {"": ANY, "::": ANY, "::1": LOOPBACK, "localhost": LOOPBACK, "<broadcast>": "255.255.255.255"}
IPV4: Final = frozenset({4})
IPV6: Final = frozenset({6})
FLOW_MAX: Final = 0xF_FFFF  # the flow label of IPv6
FIRST_FOR_REAL_NAMES: Final = ipaddress.IPv4Address("10.255.1.1")
SERVICES: Final = {"http": 80, "https": 443}
PROTOCOLS: Final = {socket.SOCK_STREAM: socket.IPPROTO_TCP, socket.SOCK_DGRAM: socket.IPPROTO_UDP}


class Address(NamedTuple):
    host: str
    port: int


def is_loopback(host: str) -> bool:
    return host.startswith("127.")


def in_family(family: int, address: tuple[str, int], versions: frozenset[int] = IPV6) -> tuple[Any, ...]:
    """``address`` as a socket of ``family`` shows it, if that uses these ``versions`` of IP.

    Only loopback has IPv6. It is kept under the addresses of IPv4, and the version distinguishes the two.
    """
    host, port = address
    if family != socket.AF_INET6:
        return host, port  # a plain tuple, since programs print it
    if ":" not in host:
        host = MAPPED + host if versions == IPV4 else IPV6_FORMS.get(host, MAPPED + host)
    return host, port, 0, 0


def is_mapped(host: object) -> bool:
    """Whether this is an address of IPv4 in the form for a socket of IPv6."""
    return _text(host).lower().startswith(MAPPED)


def _text(value: object) -> str:
    return value.decode() if isinstance(value, bytes) else str(value)


def _canonical(host: object) -> str:
    name = _text(host).lower().removesuffix(".").removeprefix(MAPPED)
    return ALIASES.get(name, name)


def find_server(machine: Machine, host: str, port: int) -> tuple[str, int] | None:
    """Return the real server at this address, if the test shares it with ``machine``."""
    servers = machine.shared.servers
    return next((server for server in servers if (_canonical(server[0]), server[1]) == (_canonical(host), port)), None)


class Resolver:
    """The look-ups of the module ``socket``, with their signatures. ``outsider`` is the machine of the test itself."""

    def __init__(self, network: Network, outsider: Machine) -> None:
        self._machines = network.machines
        self._outsider = outsider
        self.last_name = ""  # the last one that a program has looked up or connected to
        self.dials = DialLog()
        self.real_names: dict[str, str] = {}  # of shared servers, by the addresses that stand for them

    def machine_at(self, address: str) -> Machine | None:
        return self._outsider if address == self._outsider.address else self._machines.get(address)

    def gethostbyname(self, host: str | bytes) -> str:
        name = self.last_name = _text(host).lower().removesuffix(".").removeprefix(MAPPED)
        if name in self._machines:
            return name
        if name in ALIASES:
            return ALIASES[name]
        for machine in (*self._machines.values(), self._outsider):
            if machine.name.lower() == name:
                return machine.address
        try:
            return str(ipaddress.ip_address(name))
        except ValueError:
            if any(_canonical(real) == name for it in self._machines.values() for real, _ in it.shared.servers):
                return self._address_for(name)
            remedy = f"add it to the simulated world with world.host({name!r}, main)"
            raise socket.gaierror(socket.EAI_NONAME, f"Name or service not known: {remedy}") from None

    def _address_for(self, real_name: str) -> str:
        for address, name in self.real_names.items():
            if name == real_name:
                return address
        address = str(FIRST_FOR_REAL_NAMES + len(self.real_names))
        self.real_names[address] = real_name
        return address

    def on_unknown_host(self, port: int) -> None:
        """The last look-up has failed. If it had a port, a program has wanted to connect there."""
        if port:
            self.dials.on_dial(f"{self.last_name}:{port}", None, port, is_local=False)

    def gethostbyname_ex(self, host: str) -> tuple[str, list[str], list[str]]:
        return host, [], [self.gethostbyname(host)]

    def gethostbyaddr(self, host: str) -> tuple[str, list[str], list[str]]:
        address = self.gethostbyname(host)
        name = self._name_of(address)
        if name is None:
            raise socket.herror(1, "Unknown host")
        return name, [], [address]

    def getnameinfo(self, address: tuple[Any, ...], flags: int) -> tuple[str, str]:
        if not isinstance(address, tuple):
            raise TypeError("getnameinfo() argument 1 must be a tuple")
        host, port, *flow_and_scope = address
        if flow_and_scope and not 0 <= flow_and_scope[0] <= FLOW_MAX:
            raise OverflowError("getnameinfo(): flowinfo must be 0-1048575.")
        name = None if flags & socket.NI_NUMERICHOST else self._name_of(self.gethostbyname(host))
        return name or host, str(port)

    def getaddrinfo(
        self, host: str | bytes | None, port: object, family: int = 0, type: int = 0, proto: int = 0, flags: int = 0
    ) -> list[Any]:
        if host is None:
            host = ANY if flags & socket.AI_PASSIVE else LOOPBACK
        service = _text(port or 0)
        if not service.isdigit() and service not in SERVICES:
            raise socket.gaierror(socket.EAI_SERVICE, f"Servname not supported: give {service!r} as a number")
        family = socket.AF_INET6 if family == socket.AF_INET6 or ":" in _text(host) else socket.AF_INET
        number = SERVICES.get(service) or int(service)
        try:
            address = in_family(family, (self.gethostbyname(host), number), IPV4 if is_mapped(host) else IPV6)
        except socket.gaierror:
            self.on_unknown_host(number)
            raise
        return [
            (family, kind, protocol, "", address)
            for kind, protocol in PROTOCOLS.items()
            if type in (0, kind) and proto in (0, protocol)
        ]

    def _name_of(self, address: str) -> str | None:
        if is_loopback(address):
            return "localhost"
        machine = self.machine_at(address)
        return None if machine is None else machine.name
