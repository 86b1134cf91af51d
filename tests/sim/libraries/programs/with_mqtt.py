"""The broker of amqtt, and a client with paho-mqtt."""

import asyncio
import time

from amqtt.broker import Broker
from paho.mqtt.client import CallbackAPIVersion, Client


async def serve():
    listeners = {"default": {"type": "tcp", "bind": "0.0.0.0:1883"}}
    plugins = {"amqtt.plugins.authentication.AnonymousAuthPlugin": {"allow_anonymous": True}}
    await Broker({"listeners": listeners, "plugins": plugins}).start()
    await asyncio.Event().wait()


def on_message(client, userdata, message):
    assert message.payload == b"tea"
    print("answered")


def produce():
    client = Client(CallbackAPIVersion.VERSION2)
    client.on_connect = lambda *_: client.subscribe("orders")
    client.on_message = on_message
    client.connect_async("server", keepalive=10)
    client.loop_start()
    while True:
        client.publish("orders", "tea")
        time.sleep(0.5)
