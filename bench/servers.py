"""The CPU time of a world with one server, beside a real start of it, in turns: ``python -m bench.servers [--json]``.

A real start has the same command and data, listens on loopback, and is killed when its port is open. A world also has
the server's first 30 virtual seconds, and the copying of its data. Servers that are not installed are left out.
"""

import resource
import socket
import subprocess
from collections.abc import Callable
from contextlib import ExitStack
from statistics import median

from bench.shop import wait_for
from bench.table import Line, show
from gossamer.sim import MariaDB, MongoDB, Mosquitto, Server, SimError, World
from gossamer.sim.servers.scratch import Scratch
from gossamer.sim.servers.server import installed
from gossamer.sim.servers.supervisor.any_server import DATA, _SupervisedInstallation

TURNS = 7


def cpu_ms(work: Callable[[], object]) -> float:
    def used_s() -> float:
        return sum(sum(resource.getrusage(who)[:2]) for who in (resource.RUSAGE_SELF, resource.RUSAGE_CHILDREN))

    began = used_s()
    work()
    return 1000 * (used_s() - began)


def simulated_start(server: Server) -> None:
    with World() as world:
        world.host("server", server)


def real_start_ms(server: Server, port: int) -> float:
    with ExitStack() as cleanup:
        scratch = Scratch({})
        cleanup.callback(scratch.remove)
        with World() as world:
            installation = installed(server, world, "server")
        assert isinstance(installation, _SupervisedInstallation)
        scratch.run("cp", "-Rp", installation._template, "data")
        data = scratch.path / "data"
        command = [word.replace(DATA, str(data)) for word in installation._launch.command]
        if isinstance(server, MariaDB):
            command += ["--bind-address=127.0.0.1", f"--socket={data}/socket", "--user=root"]
        if isinstance(server, Mosquitto):
            (data / "mosquitto.conf").write_text(f"listener {port} 127.0.0.1\n")

        def start() -> None:
            with subprocess.Popen(command, cwd=data, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as process:
                try:
                    wait_for(lambda: socket.create_connection(("127.0.0.1", port))).close()
                finally:
                    process.kill()

        return cpu_ms(start)


def measure(server: Server, port: int) -> Line:
    _warm_up, *turns = [
        (cpu_ms(lambda: simulated_start(server)), real_start_ms(server, port)) for _ in range(1 + TURNS)
    ]
    real = median(start for _, start in turns)
    return Line(f"a world with {server}", [world for world, _ in turns], "CPU ms", beside={"a real start": real})


def main() -> None:
    lines = []
    notes = [f"medians of {TURNS} turns"]
    for make in (MariaDB, MongoDB, Mosquitto):
        with socket.create_server(("127.0.0.1", 0)) as probe:
            port = probe.getsockname()[1]
        try:
            lines.append(measure(make(port=port), port))
        except SimError as error:
            notes.append(f"not run: {error}")
    show("servers", lines, notes)


if __name__ == "__main__":
    main()
