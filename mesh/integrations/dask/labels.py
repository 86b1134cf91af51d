"""Tells machines apart for their users. Clones of one disk image have the same host name, and so the same name."""

from collections.abc import Iterable

from gossamer.mesh.core.membership import Member
from gossamer.mesh.integrations.dask.network import LOOPBACK, ipv4_hosts


def own_hosts(machine: Member, machines: Iterable[Member]) -> list[str]:
    """Return the IPv4 addresses that none of the other ``machines`` has, unlike that of Docker's bridge."""
    shared = {host for other in machines if other.id != machine.id for host in ipv4_hosts(other.addresses)}
    return [host for host in ipv4_hosts(machine.addresses) if host not in shared and host != LOOPBACK]


def label_of(machine: Member, machines: Iterable[Member]) -> str:
    """Return its name. If another of ``machines`` has that too, add its address, or else its id."""
    namesakes = [other for other in machines if other.name == machine.name and other.id != machine.id]
    if not namesakes:
        return machine.name
    hosts = own_hosts(machine, namesakes)
    return f"{machine.name} ({hosts[0] if hosts else machine.id.short})"


def launch_of(worker_name: object) -> str:
    """Return what only the Dask workers of one machine share. Their names are MACHINE-RANDOM-NUMBER."""
    return str(worker_name).rpartition("-")[0]


def machine_of(worker_name: object) -> str:
    return launch_of(worker_name).rpartition("-")[0]
