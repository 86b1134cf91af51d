"""The network and the ports of a cluster.

Dask needs direct connections in both directions, and hangs without them. So each side first connects to a probe of the
other: a listener that closes each connection, and only shows that no firewall is in the way.
"""

import asyncio
import errno
import socket
from collections import Counter
from collections.abc import Collection, Iterable
from contextlib import suppress
from ipaddress import IPv4Address

LOOPBACK = "127.0.0.1"
CALLER_PROBE_PORTS = range(17500, 17520)
SCHEDULER_PORTS = range(17520, 17540)
WORKER_PORTS = range(17540, 18000)  # a worker and its nanny take one each
FIREWALL_REMEDY = f"allow incoming TCP ports {CALLER_PROBE_PORTS[0]}-{WORKER_PORTS[-1]}"
CONNECT_S = 3.0  # enough to repeat a lost SYN
OTHER_ADDRESSES_S = 0.5  # for a member's other addresses to answer, once one has


def choose_host(own_addresses: Iterable[str], members: Iterable[Iterable[str]], current: str = "") -> str:
    """Return this machine's IPv4 address towards most ``members``, each of which is given by its addresses.

    All workers use that one network, since they also connect to each other. ``current`` wins a tie.
    """
    own_hosts = ipv4_hosts(own_addresses)
    if not own_hosts:
        raise RuntimeError("Dask needs IPv4, and this node listens on no IPv4 address: change listen=…")
    votes: Counter[str | None] = Counter()
    for addresses in members:
        # An address that both have, such as that of Docker's bridge, does not lead to another machine.
        votes.update({source_towards(host) for host in ipv4_hosts(addresses) if host not in own_hosts})
    return max(own_hosts, key=lambda host: (host != LOOPBACK, votes[host], host == current))


async def answering(addresses: Iterable[str], own_addresses: Collection[str]) -> list[str]:
    """Return those of a member's addresses that accept a connection, or all if none does.

    A default route, such as that of a VPN, leads towards any address, even that of another machine's Docker bridge.
    """
    own_hosts = ipv4_hosts(own_addresses)
    foreign = [address for address in addresses if set(ipv4_hosts([address])).difference(own_hosts)]
    if len({source_towards(host) for host in ipv4_hosts(foreign)} - {None}) < 2:
        return foreign  # they all mean the same network
    probes = {}
    async with asyncio.TaskGroup() as group:
        for address in foreign:
            host, _, port = address.rpartition(":")
            probes[address] = group.create_task(connect_to_probe(host, int(port)))
        for probe in asyncio.as_completed(probes.values()):
            if await probe:
                break
        _, silent = await asyncio.wait(probes.values(), timeout=OTHER_ADDRESSES_S)
        for task in silent:
            task.cancel()
    return [address for address, task in probes.items() if task not in silent and task.result()] or foreign


def ipv4_hosts(addresses: Iterable[str]) -> list[str]:
    hosts = []
    for address in addresses:
        with suppress(ValueError):
            hosts.append(str(IPv4Address(address.rpartition(":")[0])))
    return hosts


def source_towards(host: str) -> str | None:
    """Return the address from which this machine would connect to ``host``, or None if it has no route."""
    with suppress(OSError), socket.socket(type=socket.SOCK_DGRAM) as unused:
        unused.connect((host, 1))  # only looks up the route, and sends nothing
        return str(unused.getsockname()[0])
    return None


def is_own(host: str) -> bool:
    """Whether an interface of this machine has that address now."""
    try:
        with socket.socket(type=socket.SOCK_DGRAM) as unused:
            unused.bind((host, 0))
    except OSError as error:
        return error.errno != errno.EADDRNOTAVAIL
    return True


def explain_unreached(host: str) -> str:
    """Return why this machine cannot connect to the caller's probe at ``host``, with the remedy for the caller."""
    if host == LOOPBACK:
        return "the cluster listens only on loopback: connect this machine to the network, and start a new cluster"
    if source_towards(host) is None:
        return f"it has no route to {host}: connect it to that network"
    return f"it cannot connect to {host}: {FIREWALL_REMEDY} on this machine, and use one network"


async def open_probe(host: str, ports: range) -> asyncio.Server:
    """Listen on the first of ``ports`` that is free. Raises ``OSError`` if none is."""
    for port in ports:
        with suppress(OSError):
            return await _listen(host, port)
    if not is_own(host):
        raise OSError(f"it has lost its address {host}")
    raise OSError(f"no TCP port from {ports[0]} to {ports[-1]} is free on {host}: close some clusters")


async def reserve_scheduler_port(host: str) -> tuple[asyncio.Server, int]:
    """Return a probe and a free port for a scheduler. No other cluster chooses that port while the probe is open."""
    for probe_port, scheduler_port in zip(CALLER_PROBE_PORTS, SCHEDULER_PORTS, strict=True):
        try:
            probe = await _listen(host, probe_port)
        except OSError:
            continue
        if _is_free(host, scheduler_port) and _is_free(LOOPBACK, scheduler_port):
            return probe, scheduler_port
        probe.close()
    raise RuntimeError(f"all {len(SCHEDULER_PORTS)} ports for schedulers on {host} are in use: close some clusters")


async def _listen(host: str, port: int) -> asyncio.Server:
    return await asyncio.start_server(lambda _, writer: writer.close(), sock=socket.create_server((host, port)))


def _is_free(host: str, port: int) -> bool:
    with suppress(OSError), socket.create_server((host, port)):
        return True
    return False


async def connect_to_probe(host: str, port: int) -> str | None:
    """Return the address from which this machine has reached a probe, or None if it cannot."""
    try:
        async with asyncio.timeout(CONNECT_S):
            _, writer = await asyncio.open_connection(host, port)
    except OSError:
        return None
    own_host: str = writer.get_extra_info("sockname")[0]
    writer.close()
    return own_host
