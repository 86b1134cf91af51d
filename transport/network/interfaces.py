"""Lists this machine's addresses, ranked by how likely it is that other nodes can reach them.

The list is not cached, because it changes with cables, Wi-Fi, VPNs and sleep. Reading it takes about 0.2 ms.
"""

import ipaddress
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass

# A host may have hundreds of container bridges. Addresses beyond this limit are neither searched nor announced.
INTERFACES_MAX = 32
# These interfaces usually lead only to local containers, and have the same address on every host.
_VIRTUAL = ("docker", "br-", "veth", "virbr", "vmnet", "vboxnet", "cni", "flannel", "podman", "lxc", "lxd")
_VIRTUAL_ADAPTERS = ("Hyper-V Virtual", "VirtualBox", "VMware Virtual")  # the same, as Windows names them


@dataclass(frozen=True, slots=True)
class Interface:
    """One address of a network interface. ``host`` can be dialed, so a link-local IPv6 address ends in ``%NAME``."""

    name: str
    index: int  # the operating system's number for it, or 0
    host: str
    version: int  # 4 or 6

    @property
    def bare(self) -> str:
        """The address without its scope."""
        return self.host.partition("%")[0]

    @property
    def is_loopback(self) -> bool:
        return ipaddress.ip_address(self.bare).is_loopback

    @property
    def is_link_local(self) -> bool:
        return ipaddress.ip_address(self.bare).is_link_local


type Interfaces = Callable[[], Sequence[Interface]]


def system_interfaces() -> list[Interface]:
    """Return at most ``INTERFACES_MAX`` usable addresses of this host, the most useful first. Raises ``OSError``.

    IPv4 comes before IPv6, and routable addresses before link-local ones. Container bridges follow, and then loopback.
    """
    import ifaddr  # on first use, because it loads ctypes, which takes 10 ms

    from gossamer.transport.system.network import name_and_scope

    found: list[Interface] = []
    for adapter in ifaddr.get_adapters():
        name, scope = name_and_scope(adapter)
        for ip in adapter.ips:
            text = ip.ip if isinstance(ip.ip, str) else ip.ip[0]
            try:
                parsed = ipaddress.ip_address(text.partition("%")[0])
            except ValueError:
                continue
            if parsed.is_unspecified or parsed.is_multicast:
                continue
            scoped = parsed.version == 6 and parsed.is_link_local
            host = f"{parsed}%{scope}" if scoped else str(parsed)
            found.append(Interface(name, adapter.index or 0, host, parsed.version))
    return usable(found)


def usable(found: Iterable[Interface]) -> list[Interface]:
    """Rank the distinct addresses in ``found``, and apply the limit. Loopback is always kept, for local nodes."""
    ranked = sorted(dict.fromkeys(found), key=_rank)
    loopback = [interface for interface in ranked if interface.is_loopback]
    others = [interface for interface in ranked if not interface.is_loopback]
    return others[: INTERFACES_MAX - min(len(loopback), 2)] + loopback[:2]


def _rank(interface: Interface) -> tuple[bool, bool, bool, int, int]:
    is_virtual = interface.name.startswith(_VIRTUAL + _VIRTUAL_ADAPTERS)
    return interface.is_loopback, is_virtual, interface.is_link_local, interface.version, interface.index


def reachable_hosts(interfaces: Sequence[Interface], version: int) -> list[str]:
    """Return the addresses of IP ``version`` that can be advertised to other nodes.

    Link-local IPv6 addresses are left out, because their scope has a meaning only on this host. Nodes on the same
    network learn them by multicast.
    """
    return [interface.host for interface in interfaces if interface.version == version and "%" not in interface.host]
