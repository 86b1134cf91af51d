"""mDNS on one interface: carries out what ``mdns_core`` decides, and turns the records of other nodes into hints."""

from collections import Counter
from collections.abc import Callable, Sequence

from gossamer.transport.address import join_address
from gossamer.transport.base import PAIRING_TAG, Announcement, Env, Hint, Timer
from gossamer.transport.discovery import mdns_records
from gossamer.transport.discovery.mdns_core import MdnsCore, MdnsMessage
from gossamer.transport.discovery.mdns_records import MdnsService, MdnsServices, OwnRecords
from gossamer.transport.discovery.mdns_socket import PORT, MdnsSocket, Source
from gossamer.transport.identity import NodeId
from gossamer.transport.network.interfaces import Interface


class MdnsLink:
    """Runs mDNS on the interface with these ``addresses``. ``on_found`` gets the name and hint of each instance."""

    def __init__(
        self,
        env: Env,
        announcement: Announcement,
        addresses: Sequence[Interface],
        label: str,
        counts: Counter[str],
        on_found: Callable[[str, Hint], None],
    ) -> None:
        hosts = [address.bare for address in addresses if announcement.listens_at(address.bare)]
        self.errors: dict[str, str] = {}  # the last one of each socket, until it works again
        self._env = env
        self._mesh_tag = announcement.mesh_tag.hex().encode()
        self._addresses = addresses
        self._counts = counts
        self._on_found = on_found
        self._core = MdnsCore(announcement, env.rng("discovery/mdns"), env.mono(), announces=bool(hosts))
        self._own = OwnRecords(label, announcement, hosts)
        self._others = MdnsServices()
        self._sockets: list[MdnsSocket] = []
        self._timer: Timer | None = None

    @property
    def instance(self) -> str:
        return self._own.instance

    @property
    def is_announced(self) -> bool:
        return self._core.is_announced

    def round_left_ns(self) -> int:
        return self._core.round_left_ns(self._env.mono())

    async def open(self) -> bool:
        """Open a socket for each IP version, and ask. Returns whether any could be opened."""
        for version in dict.fromkeys(address.version for address in self._addresses):
            first = next(address for address in self._addresses if address.version == version)
            socket = MdnsSocket(first, self._on_datagram)
            try:
                await socket.open()
            except OSError as failed:
                self._note(socket, failed)
            else:
                self._sockets.append(socket)
        if self._sockets:
            self._act()
        return bool(self._sockets)

    def restart(self) -> None:
        if self._timer is not None:
            self._core.restart(self._env.mono())
            self._arm()

    def close(self) -> None:
        """Withdraw the records, and close the sockets."""
        if self._timer is not None:
            self._timer.cancel()
        if self.is_announced:
            self._multicast(self._own.goodbye())
        while self._sockets:
            self._sockets.pop().close()

    def _act(self) -> None:
        for send in self._core.due(self._env.mono()):
            if send is MdnsMessage.RECORDS:
                self._multicast(self._own.announcement())
            else:
                # The question comes back to this node, which must not answer it.
                known = [self.instance, *self._core.known]
                proposed = self.instance if send is MdnsMessage.PROBE else None
                self._multicast(mdns_records.question(known, proposed=proposed))
        self._arm()

    def _arm(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer = self._env.call_at(self._core.next_ns, self._act)

    def _on_datagram(self, socket: MdnsSocket, datagram: bytes, source: Source) -> None:
        now = self._env.mono()
        if self._core.is_repeat(now, datagram):
            return
        try:
            found = self._read(socket, datagram, source)
        except Exception:  # noqa: BLE001 - any host's bytes, in a library that does not list its errors
            self._counts["malformed"] += 1
            return
        if found:
            self._core.on_answer(now, datagram)
        for instance, hint in found:
            self._on_found(instance, hint)

    def _read(self, socket: MdnsSocket, datagram: bytes, source: Source) -> list[tuple[str, Hint]]:
        """Answer a query, or return the nodes of this mesh that a response names."""
        message = mdns_records.decode(datagram)
        if message is None:
            return []
        _, port, *_ = source
        is_from_mdns = port == PORT
        if message.is_query():
            if not (self.is_announced and self._own.are_asked_for(message)):
                return []
            if is_from_mdns:
                self._core.on_question(self._env.mono(), is_probe=message.is_probe())
                self._arm()
            else:
                self._send(socket, self._own.legacy_answer(message), source)
            return []
        if not is_from_mdns:  # RFC 6762, section 6
            return []
        services, questions = self._others.read(message)
        if questions:
            self._send(socket, questions)
        found = []
        for service in services:
            if service.instance != self.instance:
                hint = self._hint(service)
                if hint is not None:
                    found.append((service.instance, hint))
        return found

    def _hint(self, service: MdnsService) -> Hint | None:
        properties = service.properties or {}
        self._counts["services_heard"] += 1
        self._core.on_service(service.instance)
        if properties.get(b"v") != mdns_records.VERSION:
            return None
        if properties.get(b"m") != self._mesh_tag:
            is_pairing = properties.get(b"m") == PAIRING_TAG.hex().encode()
            self._counts["pairing" if is_pairing else "other_mesh"] += 1
            return None
        node = NodeId.parse(properties.get(b"n", b"").decode())
        hosts = self._hosts_of(service)
        if not (hosts and service.port):
            return None
        return Hint("mdns", tuple(join_address(host, service.port) for host in hosts), node)

    def _hosts_of(self, service: MdnsService) -> list[str]:
        """Return the hosts at which to dial ``service``, best first. A link-local one gets this interface's scope."""
        scope = next((own.host.partition("%")[2] for own in self._addresses if "%" in own.host), "")
        hosts = []
        for address in sorted(service.addresses, key=lambda address: (address.is_link_local, address.version)):
            if address.version == 4 or not address.is_link_local:
                hosts.append(str(address))
            elif scope:
                hosts.append(f"{address}%{scope}")
        return hosts

    def _multicast(self, packets: list[bytes]) -> None:
        for socket in self._sockets:
            self._send(socket, packets)

    def _send(self, socket: MdnsSocket, packets: list[bytes], to: Source | None = None) -> None:
        try:
            socket.send(packets, to)
        except OSError as failed:
            self._note(socket, failed)
        else:
            self.errors.pop(socket.interface.host, None)

    def _note(self, socket: MdnsSocket, failed: OSError) -> None:
        interface = socket.interface
        self.errors[interface.host] = f"{interface.host} ({interface.name}): {failed.strerror or failed}"
