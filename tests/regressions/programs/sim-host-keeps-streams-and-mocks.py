"""An app switches its output to UTF-8, and restarts itself if its server is absent. The test mocks the restart."""

import io
import os
import socket
import sys
from unittest import mock

from gossamer.sim import World


def main():
    sys.stdout = io.TextIOWrapper(sys.stdout.detach(), encoding="utf-8")
    try:
        socket.create_connection(("server", 80))
    except OSError:
        os.execv("app", ["app"])


with mock.patch("os.execv") as execv, World() as world:
    world.host("server")
    world.host("app", main)
    world.run_for(1)
assert execv.called
assert [line.partition(",")[0] for line in world.warnings] == ["never reached: server:80"]
print("ok")
