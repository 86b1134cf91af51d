"""The DNS records of a node (DNS-SD, RFC 6763), and the messages that carry them. zeroconf encodes and decodes them."""

import ipaddress
import re
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field

from zeroconf import (
    DNSAddress,
    DNSIncoming,
    DNSNsec,
    DNSOutgoing,
    DNSPointer,
    DNSQuestion,
    DNSRecord,
    DNSService,
    DNSText,
)

from gossamer.transport.base import Announcement
from gossamer.transport.bounded_dict import BoundedDict

SERVICE = "_gossamer._tcp.local."
ALL_SERVICES = "_services._dns-sd._udp.local."  # what tools ask for to list the types of services
VERSION = b"1"
# Times to live, from RFC 6762, sections 10 and 6.7.
HOST_TTL_S = 120
OTHER_TTL_S = 4500
LEGACY_TTL_S = 10
INSTANCES_MAX = 256  # whose records are kept for one interface; the oldest is dropped first
ADDRESSES_MAX = 16  # addresses of one instance

# Known instances are listed in later questions, so accept only names that can certainly be encoded again.
_INSTANCE = re.compile(rf"[a-z0-9-]{{1,63}}\.{re.escape(SERVICE)}")

# Flags of a message.
_QUERY = 0
_RESPONSE = 0x8400

# Types of records.
_A = 1
_PTR = 12
_TXT = 16
_AAAA = 28
_SRV = 33
_NSEC = 47
_ANY = 255

_IN = 1  # as the class of a question, it asks for a multicast answer: a firewall drops a unicast one
_IN_UNIQUE = 0x8001

Address = ipaddress.IPv4Address | ipaddress.IPv6Address


def decode(datagram: bytes) -> DNSIncoming | None:
    """Return the DNS message in ``datagram``, or None if it is invalid."""
    message = DNSIncoming(datagram)
    return message if message.valid else None


def question(known: Iterable[str], *, proposed: str | None = None) -> list[bytes]:
    """Ask for all nodes except the instances in ``known``. With a ``proposed`` instance, it is a probe."""
    message = DNSOutgoing(_QUERY)
    message.add_question(DNSQuestion(SERVICE, _PTR, _IN))
    for instance in known:
        message.add_answer_at_time(DNSPointer(SERVICE, _PTR, _IN, OTHER_TTL_S, instance), 0)
    if proposed is not None:
        message.add_authorative_answer(DNSPointer(SERVICE, _PTR, _IN, OTHER_TTL_S, proposed))
    return message.packets()


class OwnRecords:
    """What a node publishes on one interface: only the ``hosts`` that it has there (RFC 6762, section 6.2)."""

    def __init__(self, label: str, announcement: Announcement, hosts: Sequence[str]) -> None:
        self.instance = f"{label}.{SERVICE}"
        self._host = f"{label}.local."
        self._port = announcement.port
        self._addresses = [ipaddress.ip_address(host) for host in hosts[:ADDRESSES_MAX]]
        entries = [b"v=" + VERSION, f"m={announcement.mesh_tag.hex()}".encode(), f"n={announcement.node}".encode()]
        self._text = b"".join(bytes([len(entry)]) + entry for entry in entries)

    def are_asked_for(self, query: DNSIncoming) -> bool:
        """Whether ``query`` asks for a record that it does not list as known."""
        names = {asked.key for asked in query.questions}
        if self.instance in names or self._host in names:
            return True
        browsed = {asked.key for asked in query.questions if asked.type in (_PTR, _ANY)}
        return any(pointer.key in browsed and not pointer.suppressed_by(query) for pointer in self._pointers())

    def announcement(self) -> list[bytes]:
        return _packets(DNSOutgoing(_RESPONSE), [*self._pointers(), *self._details()])

    def goodbye(self) -> list[bytes]:
        """Return the packets that withdraw the records, except the pointer to the service type, which is shared."""
        pointer, _ = self._pointers(0)
        return _packets(DNSOutgoing(_RESPONSE), [pointer, *self._details(0, 0)])

    def legacy_answer(self, query: DNSIncoming) -> list[bytes]:
        """The answer to a plain DNS client such as ``dig`` (RFC 6762, section 6.7)."""
        message = DNSOutgoing(_RESPONSE, False, query.id)
        for asked in query.questions:
            message.add_question(asked)
        for record in (*self._pointers(LEGACY_TTL_S), *self._details(LEGACY_TTL_S, LEGACY_TTL_S)):
            if any(asked.key == record.key and asked.type in (record.type, _ANY) for asked in query.questions):
                message.add_answer_at_time(record, 0)
            else:
                message.add_additional_answer(record)
        return message.packets()

    def _pointers(self, ttl_s: int = OTHER_TTL_S) -> list[DNSRecord]:
        return [
            DNSPointer(SERVICE, _PTR, _IN, ttl_s, self.instance),
            DNSPointer(ALL_SERVICES, _PTR, _IN, ttl_s, SERVICE),
        ]

    def _details(self, host_ttl_s: int = HOST_TTL_S, text_ttl_s: int = OTHER_TTL_S) -> list[DNSRecord]:
        addresses = [
            DNSAddress(self._host, _A if address.version == 4 else _AAAA, _IN_UNIQUE, host_ttl_s, address.packed)
            for address in self._addresses
        ]
        types = sorted({address.type for address in addresses})
        return [
            DNSService(self.instance, _SRV, _IN_UNIQUE, host_ttl_s, 0, 0, self._port, self._host),
            DNSText(self.instance, _TXT, _IN_UNIQUE, text_ttl_s, self._text),
            *addresses,
            DNSNsec(self._host, _NSEC, _IN_UNIQUE, host_ttl_s, self._host, types),  # there are no others (section 6.1)
        ]


@dataclass(slots=True)
class MdnsService:
    """The records that were received for one instance. They are not authenticated."""

    instance: str
    host: str = ""
    port: int = 0
    properties: dict[bytes, bytes] | None = None
    addresses: dict[Address, None] = field(default_factory=dict)
    asked: set[int] = field(default_factory=set)  # types of records that were asked for since its last pointer

    def missing(self) -> list[tuple[str, int]]:
        """The names and types of the records that it lacks."""
        missing = [(self.instance, _TXT)] if self.properties is None else []
        if not self.host:
            missing.append((self.instance, _SRV))
        elif not self.addresses:
            missing += [(self.host, _A), (self.host, _AAAA)]
        return missing


class MdnsServices:
    """Collects the records of other nodes. A node sends all at once, but a gateway between networks may not."""

    def __init__(self) -> None:
        self._services: BoundedDict[str, MdnsService] = BoundedDict(INSTANCES_MAX)

    def read(self, response: DNSIncoming) -> tuple[list[MdnsService], list[bytes]]:
        """Return the complete services that ``response`` mentions, and queries for the records that the others lack."""
        records = response.answers()
        named = {}
        for record in records:
            service = self._read_detail(record)
            if service is not None:
                named[service.instance] = service
        named |= self._read_addresses(records)
        query = DNSOutgoing(_QUERY)
        for service in named.values():
            for name, kind in service.missing():
                if kind not in service.asked:
                    service.asked.add(kind)
                    query.add_question(DNSQuestion(name, kind, _IN))
        complete = [service for service in named.values() if not service.missing()]
        return complete, query.packets() if query.questions else []

    def _read_detail(self, record: DNSRecord) -> MdnsService | None:
        if isinstance(record, DNSPointer) and record.key == SERVICE:
            instance = record.alias.lower()
        elif isinstance(record, DNSService | DNSText):
            instance = record.key
        else:
            return None
        if not _INSTANCE.fullmatch(instance):
            return None
        if record.ttl == 0:
            self._services.pop(instance, None)
            return None
        service = self._services.setdefault(instance, MdnsService(instance))
        if isinstance(record, DNSService):
            service.host = record.server.lower()
            service.port = record.port
        elif isinstance(record, DNSText):
            service.properties = _properties(record.text)
        else:
            service.asked.clear()
        return service

    def _read_addresses(self, records: Sequence[DNSRecord]) -> dict[str, MdnsService]:
        addresses: dict[str, list[Address]] = {}
        for record in records:
            if isinstance(record, DNSAddress) and record.ttl and len(record.address) in (4, 16):
                addresses.setdefault(record.key, []).append(ipaddress.ip_address(record.address))
        named = {name: service for name, service in self._services.items() if service.host in addresses}
        for service in named.values():
            newest_first = [*addresses[service.host], *service.addresses]
            service.addresses = dict.fromkeys(newest_first[:ADDRESSES_MAX])
        return named


def _packets(message: DNSOutgoing, answers: Iterable[DNSRecord]) -> list[bytes]:
    for record in answers:
        message.add_answer_at_time(record, 0)
    return message.packets()


def _properties(text: bytes) -> dict[bytes, bytes]:
    """The entries ``key=value`` of a TXT record, each after a byte with its length. The first of a key counts."""
    properties: dict[bytes, bytes] = {}
    start = 0
    while start < len(text):
        end = start + 1 + text[start]
        key, _, value = text[start + 1 : end].partition(b"=")
        properties.setdefault(key.lower(), value)
        start = end
    return properties
