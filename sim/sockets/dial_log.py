"""Finds the addresses that programs have dialled but never reached, since such a run may have tested nothing."""

from collections.abc import Iterator

from gossamer.sim.machine.dial import SelectivePort
from gossamer.sim.machine.machine import Machine

ADDRESSES_MAX = 10_000  # further ones are not recorded
WARNINGS_MAX = 20
NEVER_REACHED = "never reached: "


class DialLog:
    """The outcome of all TCP connects of one world, by address."""

    def __init__(self) -> None:
        self._problems: dict[str, str | None] = {}  # the latest one; None once the address has been reached

    def on_dial(self, address: str, target: Machine | None, port: int, *, is_local: bool) -> None:
        listener = None if target is None else target.listeners.get(port)
        if target is None:
            problem = "the world has no such host. Add it with world.host(name, main)"
        elif listener is None:
            problem = f"no program on {target.name} listened on that port. Check the host's name and the port"
        elif listener.loopback_only and not is_local:
            problem = "the server listens only on 127.0.0.1. Bind it to 0.0.0.0"
        elif isinstance(listener, SelectivePort) and not is_local and not listener.accepts(f"{target.address}:{port}"):
            problem = "the server listens only on IPv6, and hosts have addresses of IPv4. Bind it to 0.0.0.0"
        else:
            problem = "no connection was completed. Let the run continue after its faults"
        if self._problems.get(address, "") is not None and len(self._problems) < ADDRESSES_MAX:
            self._problems[address] = problem

    def on_connected(self, address: str) -> None:
        if address in self._problems:
            self._problems[address] = None

    def warnings(self) -> Iterator[str]:
        unreached = [(address, problem) for address, problem in self._problems.items() if problem is not None]
        for address, problem in unreached[:WARNINGS_MAX]:
            yield f"{NEVER_REACHED}{address}, because {problem}"
        if len(unreached) > WARNINGS_MAX:
            yield f"{NEVER_REACHED}further addresses, {len(unreached)} in all"
