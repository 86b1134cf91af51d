"""Real servers and faults for the confirm_*.py programs, which do not use the simulator.

Importing this module moves the process into a new network namespace, so that the servers and faults
affect no other program. That needs Linux and root.
"""

import ctypes
import shutil
import socket
import subprocess
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager

CLONE_NEWNET = 0x40000000
POSTGRES_URL = "postgresql://postgres@127.0.0.1/postgres"
REDIS_URL = "redis://127.0.0.1"


def set_loopback(state: str) -> None:
    subprocess.run(["ip", "link", "set", "lo", state], check=True)


if ctypes.CDLL(None).unshare(CLONE_NEWNET) != 0:
    raise SystemExit("cannot create a network namespace; run this program as root")
set_loopback("up")


class Server:
    """A process that listens on a port of 127.0.0.1 during a ``with`` block."""

    def __init__(self, port: int, *command: str) -> None:
        self.port = port
        self.command = command

    def __enter__(self) -> Server:
        self.start()
        return self

    def __exit__(self, *error: object) -> None:
        self.kill()

    def start(self) -> None:
        self.process = subprocess.Popen(self.command, stdout=subprocess.DEVNULL)
        while self.process.poll() is None:
            with socket.socket() as probe:
                if probe.connect_ex(("127.0.0.1", self.port)) == 0:
                    return
            time.sleep(0.1)
        raise RuntimeError(f"{self.command[0]} exited with status {self.process.returncode}")

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()


def redis_server() -> Server:
    return Server(6379, "redis-server", "--bind", "127.0.0.1", "--save", "")


@contextmanager
def postgres_server() -> Iterator:
    """Run PostgreSQL, and yield a function that calls pg_ctl, as in ``pg_ctl("restart")``."""
    with tempfile.TemporaryDirectory() as data:
        shutil.chown(data, "nobody")

        def pg_ctl(*arguments: str) -> None:
            command = ["pg_ctl", "--pgdata", data, *arguments]
            subprocess.run(command, user="nobody", cwd=data, stdout=subprocess.DEVNULL, check=True)

        pg_ctl("initdb", "--options", "--no-sync --auth trust --username postgres")
        pg_ctl("start", "--options", f"-F -k {data}")
        try:
            yield pg_ctl
        finally:
            pg_ctl("stop", "--mode", "immediate")
