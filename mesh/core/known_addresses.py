"""Stores where a node has reached its mesh, so that it finds the mesh after a restart without discovery."""

from collections.abc import Sequence
from itertools import islice

from gossamer.mesh.core.runtime import Runtime
from gossamer.mesh.state.replica.logs.secret_change import META
from gossamer.transport.base import Put, Records
from gossamer.transport.identity import KEY_BYTES, NodeId

KNOWN = "known"  # a table: the addresses of members, by their key
SEEDS = b"seeds"  # in ``META``: the given addresses through which this node has joined
KNOWN_MAX = 256  # members that are stored
AFTER_ALL_KEYS = b"\xff" * (KEY_BYTES + 1)

type Known = list[tuple[NodeId | None, list[str]]]  # each member with its addresses; None for a seed


class KnownAddresses:
    """Loads and stores the addresses of members. It writes to disk only after a change."""

    def __init__(self) -> None:
        self._members: list[Put] = []
        self._seeds: list[str] = []

    def load(self, storage: Records, *, has_new_seeds: bool) -> Known:
        """Return the stored addresses. Seeds that are given at this start replace those of an earlier one."""
        self._seeds = (storage.get(META, SEEDS) or b"").decode().split()
        seeds = [] if has_new_seeds else [(None, [address]) for address in self._seeds]
        members = [(NodeId(key), value.decode().split("\n")) for key, value in storage.scan(KNOWN, b"")]
        return [*seeds, *members]

    def store(self, runtime: Runtime, given: Sequence[str]) -> None:
        """Store the addresses of the present members, and those of the ``given`` ones that have led to the mesh."""
        self._store_seeds(runtime, given)
        self._store_members(runtime)

    def _store_seeds(self, runtime: Runtime, given: Sequence[str]) -> None:
        # A seed is an address that the user gave. Unlike a member's address, it is still dialled after its node has
        # left. A member behind NAT depends on that, since the seed's node cannot dial it after a restart.
        proven = {*self._seeds, *runtime.dialer.seeds()}
        seeds = [address for address in given if address in proven]
        if seeds and seeds != self._seeds:
            self._seeds = seeds
            runtime.spaces.keep([(META, SEEDS, "\n".join(seeds).encode())], [])

    def _store_members(self, runtime: Runtime) -> None:
        table = runtime.stack.swim.table
        present = (member.record for member in table.by_name() if member.state.is_present)
        others = (record for record in present if record.node != runtime.identity.id and record.addresses)
        rows = [(KNOWN, bytes(other.node), "\n".join(other.addresses).encode()) for other in islice(others, KNOWN_MAX)]
        if not rows:
            # A partitioned node keeps the members that it knew last, or it could not find them again.
            ended = table.left_for_good()
            rows = [(KNOWN, node, addresses) for _, node, addresses in self._members if node not in ended]
        if rows != self._members:
            self._members = rows
            runtime.spaces.keep(rows, [(KNOWN, b"", AFTER_ALL_KEYS)])
