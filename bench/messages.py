"""Messages from one process to another, beside Zenoh, ZeroMQ, NATS and bare aiohttp, all in turns in one run.

Ours are signed, verified, over TLS and handed to an ``async for``; none of the others signs, and none encrypts here.
It measures a million messages of 100 bytes at full speed, the one-way latency at three rates, and requests.
``python -m bench messages [--json] [COUNT]``; rounds are few, so compare within one run only.

One-way latency is the time from publishing to reading, by the clock that both processes share.
"""

import asyncio
import json
import os
import statistics
import sys
from collections.abc import Coroutine
from dataclasses import replace
from functools import partial
from typing import Any

from bench.memory import peak_mb
from bench.nodes import SECRET
from bench.rivals import BODY_BYTES, RIVALS, Awaiting, Library, Tally, plain
from bench.table import Line, show
from gossamer import Node, NodeConfig
from gossamer.mesh.messaging.config import MessagingConfig

COUNT = 1_000_000
ROUNDS = 3
RIVALS_COUNT = 200_000  # messages for each other library, which still take seconds
SINGLE_COUNT = 20_000
BATCH = 1_000
RATES = (1_000, 10_000, 50_000)
OFFER_S = 2.0  # for each rate
QUESTIONS = 1_000
IN_FLIGHT = 64
TOPIC = "bench.messages"


class Gossamer(Awaiting):
    """Two nodes, linked over loopback."""

    name = "gossamer"
    module = "gossamer"
    command = "bench.messages"
    config = NodeConfig()

    async def prepare(self) -> None:
        self.node = Node("publisher", secret=SECRET, listen="127.0.0.1:0", discovery=False, config=self.config)
        await self.node.start()
        self.given = self.node.addresses[0]
        self.put = partial(self.node.publish, TOPIC)

    async def connect(self, report: dict[str, Any]) -> None:
        members = await self.node.wait_for_members(2, timeout=10)
        self.to = next(member.id for member in members if member.id != self.node.id)

    async def close(self) -> None:
        await self.node.stop()

    async def ask_once(self) -> None:
        await self.node.request(self.to, "echo", plain())

    async def stream(self, count: int) -> dict[str, Any]:
        report = await super().stream(count)
        reported = report["dropped"] + sum(self.node.dropped.values())
        if count != report["got"] + reported:
            raise AssertionError(f"sent {count} != delivered {report['got']} + reported {reported}")
        return report

    async def urgent(self, rate: int) -> dict[str, Any]:
        """Like ``offer``, but with high priority, so that no message waits for a batch."""
        usual = self.put
        self.put = partial(self.node.publish, TOPIC, priority="high")
        try:
            return await self.offer(rate, OFFER_S)
        finally:
            self.put = usual


class Single(Gossamer):
    """Two nodes without batching: each message has its own frame and signature."""

    name = "gossamer, one message a frame"
    config = NodeConfig(messaging=MessagingConfig(seal_items=1))


class Uvloop(Gossamer):
    """Both nodes run on uvloop."""

    name = "gossamer on uvloop"
    module = "uvloop"

    async def request_ms(self) -> float:
        async with self:
            await self.ask(QUESTIONS)  # the others have warmed up with topics
            return await self.ask(QUESTIONS) * 1e3


def on_uvloop(work: Coroutine[Any, Any, Any]) -> Any:
    import uvloop

    return uvloop.run(work)


class Batched(Gossamer):
    """Two nodes that use ``publish_many`` and ``batches``."""

    name = "gossamer, in batches"

    async def publish(self, count: int) -> None:
        for sent in range(0, count, BATCH):
            await self.node.publish_many(TOPIC, [plain()] * min(BATCH, count - sent))


async def serve(address: str, *, in_batches: bool) -> None:
    async with Node("reader", secret=SECRET, listen="127.0.0.1:0", bootstrap=[address], discovery=False) as node:
        await node.wait_for_members(2, timeout=10)

        @node.on("echo")
        async def echo(request: Any) -> Any:
            return request.body

        tally = Tally()
        async with node.subscribe("bench.*") as messages:
            print("{}", flush=True)

            def more() -> dict[str, Any]:
                return {"dropped": messages.dropped, "peak_mb": peak_mb()}

            if in_batches:
                async for batch in messages.batches():
                    for message in batch:
                        tally.take(message.body, more)
            else:
                async for message in messages:
                    tally.take(message.body, more)


class Bare(Library):
    """aiohttp's WebSocket alone, with one message in each frame."""

    name = "bare aiohttp"
    module = "aiohttp"
    command = "bench.messages"

    async def connect(self, report: dict[str, Any]) -> None:
        import aiohttp

        self._session = aiohttp.ClientSession()
        self._socket = await self._session.ws_connect(report["address"], compress=0)

    async def close(self) -> None:
        await self._session.close()

    async def publish(self, count: int) -> None:
        body = plain()
        send = self._socket.send_bytes
        for _ in range(count):
            await send(body)

    async def put_end(self) -> None:
        await self._socket.send_bytes(b"\x03")


async def serve_bare() -> None:
    from aiohttp import web

    async def read(request: web.Request) -> web.WebSocketResponse:
        socket = web.WebSocketResponse(compress=False)
        await socket.prepare(request)
        tally = Tally()
        async for message in socket:
            tally.take(message.data)
        return socket

    app = web.Application()
    app.router.add_get("/", read)
    runner = web.AppRunner(app)
    await runner.setup()
    await web.TCPSite(runner, "127.0.0.1", 0).start()
    print(json.dumps({"address": f"http://127.0.0.1:{runner.addresses[0][1]}/"}), flush=True)
    await asyncio.Event().wait()


async def bare(count: int) -> float:
    """Messages a second over bare aiohttp, one a frame."""
    async with Bare() as side:
        return count / float((await side.stream(count))["took_s"])


class Seen:
    """The values of all rounds, by figure and library."""

    def __init__(self) -> None:
        self._rounds: dict[str, dict[str, list[float]]] = {}

    def add(self, what: str, name: str, value: float) -> None:
        self._rounds.setdefault(what, {}).setdefault(name, []).append(value)

    def line(self, what: str, unit: str, ours: str = Gossamer.name, **target: Any) -> Line:
        by_name = self._rounds[what]
        others = {name: statistics.median(rounds) for name, rounds in by_name.items() if name != ours}
        return Line(what, by_name[ours], unit, beside=others, **target)

    def ratio(self, what: str, name: str) -> list[float]:
        """Return gossamer's value divided by that of ``name``, for each round."""
        by_name = self._rounds[what]
        return [ours / theirs for ours, theirs in zip(by_name[Gossamer.name], by_name[name], strict=True)]


async def measure(side: Any, seen: Seen, count: int) -> None:
    """One round of one library."""
    async with side:
        report = await side.stream(count)
        seen.add("topic", side.name, report["got"] / report["took_s"])
        seen.add("CPU to publish one", side.name, report["put_cpu_s"] / count * 1e6)
        seen.add("CPU to read one", side.name, report["cpu_s"] / count * 1e6)
        if isinstance(side, Gossamer):
            seen.add("reader's peak memory", side.name, report["peak_mb"])
        if isinstance(side, Bare | Single | Batched):
            return
        for rate in RATES:
            report = await side.offer(rate, OFFER_S)
            seen.add(f"one way, {rate:,}/s, p50", side.name, report["p50"])
            seen.add(f"one way, {rate:,}/s, p99", side.name, report["p99"])
        if isinstance(side, Gossamer):
            seen.add("one way, urgent, p50", side.name, (await side.urgent(RATES[0]))["p50"])
        seen.add("question and answer, p50", side.name, await side.ask(QUESTIONS) * 1e3)
        seen.add(f"answers, {IN_FLIGHT} in flight", side.name, await side.ask_many(10 * QUESTIONS, IN_FLIGHT))


async def crowded(sides: list[type[Library]], seen: Seen, count: int) -> None:
    """One round while other processes keep every core busy."""
    spin = (sys.executable, "-c", "while True: pass")
    spinners = [await asyncio.create_subprocess_exec(*spin) for _ in range(os.cpu_count() or 1)]
    try:
        for kind in sides:
            async with kind() as side:
                report = await side.stream(count)
                seen.add("topic, all cores busy", side.name, report["got"] / report["took_s"])
    finally:
        for spinner in spinners:
            spinner.kill()
            await spinner.wait()


async def main(count: int) -> None:
    seen = Seen()
    others: list[type[Library]] = [Bare, *(rival for rival in RIVALS if not rival.missing())]
    for _ in range(ROUNDS):
        await measure(Gossamer(), seen, count)
        await measure(Batched(), seen, count)
        await measure(Single(), seen, min(count, SINGLE_COUNT))
        if not Uvloop.missing():
            seen.add("question and answer, p50", Uvloop.name, await asyncio.to_thread(on_uvloop, Uvloop().request_ms()))
        for rival in others:
            await measure(rival(), seen, min(count, RIVALS_COUNT))
        await crowded([Gossamer, *others], seen, min(count, RIVALS_COUNT))
    lines = [
        seen.line("topic", "/s", at_least=250_000),
        replace(seen.line("topic", "/s", Batched.name), what="topic, in batches", times={"zenoh": 1.1}),
        seen.line("topic, all cores busy", "/s"),
        Line("topic, beside bare aiohttp", seen.ratio("topic", Bare.name), "x", at_least=1.5),
        Line("topic, beside one message a frame", seen.ratio("topic", Single.name), "x"),
        seen.line("CPU to publish one", "us"),
        seen.line("CPU to read one", "us"),
        seen.line("reader's peak memory", "MB", at_most=150),
    ]
    for rate in RATES:
        lines.append(seen.line(f"one way, {rate:,}/s, p50", "ms", at_most=1.5))
        lines.append(seen.line(f"one way, {rate:,}/s, p99", "ms", at_most=6))
    lines += [
        seen.line("one way, urgent, p50", "ms", at_most=0.4),
        replace(seen.line("question and answer, p50", "ms"), times={"zenoh": 1 / 1.3}),
        seen.line(f"answers, {IN_FLIGHT} in flight", "/s", at_least=8_000),
    ]
    if not Uvloop.missing():
        line = seen.line("question and answer, p50", "ms", Uvloop.name)
        lines.append(replace(line, what="question and answer with uvloop, p50", times={"zenoh": 1}))
    notes = [
        f"medians of {ROUNDS} rounds in turns; {count:,} messages of {BODY_BYTES + 2} bytes each round, and each time "
        "sent == delivered + reported, exactly",
        "gossamer signs, verifies and encrypts; none of the others signs, none encrypts here",
        *(rival.missing() for rival in RIVALS if rival.missing()),
    ]
    show("messages", lines, notes)


if __name__ == "__main__":
    match sys.argv[1:]:
        case [Gossamer.name | Single.name | Batched.name as name, address]:
            asyncio.run(serve(address, in_batches=name == Batched.name))
        case [Uvloop.name, address]:
            on_uvloop(serve(address, in_batches=False))
        case [Bare.name, _]:
            asyncio.run(serve_bare())
        case options:
            counts = [int(option) for option in options if option.isdigit()]
            asyncio.run(main(counts[0] if counts else COUNT))
