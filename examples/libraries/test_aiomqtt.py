"""aiomqtt's client, in the loop that its manual gives for reconnecting.

Promise: a client can be reused, it raises ``MqttError`` for a lost connection, and ``publish`` waits for the broker.
"""

import asyncio
from contextlib import suppress
from uuid import uuid4

import aiomqtt
from common import check_recovery
from mqtt_broker import run_broker

from gossamer.sim import World, scenario


async def publish(received: list, confirmed: list) -> None:
    client = aiomqtt.Client("broker", keepalive=10)
    while True:
        with suppress(aiomqtt.MqttError):
            async with client:
                while True:
                    text = uuid4().hex
                    await client.publish("readings", text, qos=1)
                    assert text in received
                    confirmed.append(text)
                    await asyncio.sleep(1)
        await asyncio.sleep(2)


@scenario
def test_aiomqtt(world: World) -> None:
    """The broker has each confirmed message, and the client publishes again after the faults."""
    received = []
    confirmed = []
    world.tolerate(OSError, aiomqtt.MqttError)  # in callbacks and futures, where asyncio only logs them
    world.host("broker", lambda: run_broker(received))
    world.host("client", lambda: publish(received, confirmed))
    check_recovery(world, confirmed)
