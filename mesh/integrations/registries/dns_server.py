"""Queries the DNS servers that a ``dns://`` URL names, which the system resolver cannot do."""

import asyncio
from collections.abc import Sequence

from dns.asyncresolver import Resolver
from dns.exception import DNSException
from dns.nameserver import Do53Nameserver
from dns.resolver import NXDOMAIN, NoAnswer

from gossamer.mesh.base.adapter_errors import AdapterError

LIFETIME_S = 4.0  # timeout of one query, including retries


async def ask(servers: Sequence[tuple[str, int]], name: str) -> list[str]:
    """The addresses of ``name``. Some servers refuse A or AAAA, so an error counts only without addresses."""
    resolver = Resolver(configure=False)
    errors: list[Exception] = []
    resolver.nameservers = [Do53Nameserver(*each) for each in servers]

    async def addresses(kind: str) -> list[str]:
        try:
            return [each.address for each in await resolver.resolve(name, kind, lifetime=LIFETIME_S)]
        except NXDOMAIN, NoAnswer:
            return []
        except DNSException as failed:
            errors.append(failed)
            return []

    found = [each for some in await asyncio.gather(addresses("A"), addresses("AAAA")) for each in some]
    if errors and not found:
        raise AdapterError(f"{name} cannot be resolved: {errors[0]}", "Check the name, and that the DNS server runs")
    return found
