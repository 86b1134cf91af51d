"""websocket-client's ``WebSocketApp``.

Promise: ``run_forever`` reconnects after a lost connection, and ``ping_timeout`` detects a dead peer.
As documented, it returns if the server closes the connection, so the program calls it again.
"""

import time

import websocket
from common import check_recovery
from test_websockets import run_server

from gossamer.sim import World, scenario


def listen(received: list) -> None:
    websocket.setdefaulttimeout(10)
    app = websocket.WebSocketApp("ws://server", on_message=lambda _, text: received.append(text))
    while True:
        app.run_forever(reconnect=2, ping_interval=10, ping_timeout=5)
        time.sleep(1)


@scenario
def test_websocket_client(world: World) -> None:
    """After the faults, the client receives messages again."""
    received = []
    world.host("server", run_server)
    world.host("client", lambda: listen(received))
    check_recovery(world, received)
