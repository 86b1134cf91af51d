"""Servers and clients of several libraries, and a run of a pair through faults. As a script it prints their traces."""

import asyncio
import contextlib
import ssl

import aiohttp
import fastapi
import httpx
import trustme
import uvicorn
import websockets
from aiohttp import web

from gossamer.sim import World

BODY = bytes(range(256)) * 1500  # more than a window


def contexts(version=ssl.TLSVersion.TLSv1_3, **dates):
    """For a server and a client, with new ECDSA keys: the lengths of certificates and signatures vary."""
    authority = trustme.CA()
    server, client = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    for context in (server, client):
        authority.issue_cert("server", "localhost", **dates).configure_cert(context)
        authority.configure_trust(context)
        context.verify_mode = ssl.CERT_REQUIRED
        context.maximum_version = version
    return server, client


async def forever():
    await asyncio.Event().wait()


async def serve_streams(tls):
    async def echo(reader, writer):
        with contextlib.suppress(OSError, EOFError), contextlib.closing(writer):
            await reader.readline()
            writer.write(b"go\n")
            if tls:
                await writer.start_tls(tls)
            writer.write(await reader.readexactly(len(BODY)))
            await writer.drain()

    await (await asyncio.start_server(echo, port=80)).serve_forever()


async def ask_streams(tls):
    reader, writer = await asyncio.open_connection("server", 80)
    with contextlib.closing(writer):
        writer.write(b"STARTTLS\n")
        await reader.readline()
        if tls:
            await writer.start_tls(tls, server_hostname="server")
        writer.write(BODY)
        assert await reader.read() == BODY


async def serve_aiohttp(tls):
    async def echo(request):
        return web.Response(body=await request.read(), headers={"port": str(request.get_extra_info("peername")[1])})

    app = web.Application()
    app.router.add_post("/echo", echo)
    runner = web.AppRunner(app)
    await runner.setup()
    await web.TCPSite(runner, port=80, ssl_context=tls).start()
    await forever()


async def serve_uvicorn(tls):
    app = fastapi.FastAPI()

    @app.post("/echo")
    async def echo(request: fastapi.Request):
        return fastapi.Response(await request.body(), headers={"port": str(request.client.port)})

    config = uvicorn.Config(app, host="0.0.0.0", port=80, log_config=None, ws="none")
    config.load()
    config.ssl = tls
    await uvicorn.Server(config).serve()


def url(scheme, tls):
    return f"{scheme}{'s' if tls else ''}://server:80/echo"


async def ask_aiohttp(tls):
    ports = set()
    async with aiohttp.ClientSession() as session:
        for body in (b"tea", BODY):
            async with session.post(url("http", tls), data=body, ssl=tls or True) as response:
                assert await response.read() == body
                ports.add(response.headers["port"])
    assert len(ports) == 1, "the connection is used again"


async def ask_httpx(tls):
    ports = set()
    async with httpx.AsyncClient(verify=tls or False, trust_env=False, timeout=None) as client:
        for body in (b"tea", BODY):
            response = await client.post(url("http", tls), content=body)
            assert response.content == body
            ports.add(response.headers["port"])
    assert len(ports) == 1, "the connection is used again"


async def serve_websockets(tls):
    async def echo(connection):
        async for message in connection:
            await connection.send(message)

    async with websockets.serve(echo, "0.0.0.0", 80, ssl=tls):
        await forever()


async def ask_websockets(tls):
    async with websockets.connect(url("ws", tls), proxy=None, ssl=tls) as connection:
        await connection.send(BODY)
        assert await connection.recv() == BODY


PAIRS = {
    "streams": (serve_streams, ask_streams),
    "aiohttp": (serve_aiohttp, ask_aiohttp),
    "uvicorn-httpx": (serve_uvicorn, ask_httpx),
    "websockets": (serve_websockets, ask_websockets),
}


def through_faults(pair, version, seed):
    """Check the outcome of a request under each fault, and return the hash of the trace."""
    serve, ask = PAIRS[pair]
    server_tls, client_tls = contexts(version) if version else (None, None)

    async def attempt():
        try:
            async with asyncio.timeout(9):
                await ask(client_tls)
        except TimeoutError:
            return "silence"
        except OSError, httpx.ConnectError:
            return "refused"
        return "answered"

    async def main():
        await serve(server_tls)

    with World(seed) as world:
        server = world.host("server", main)
        client = world.host("client", forever)
        world.run_for(1)
        assert world.run(attempt()) == "answered"
        with world.bandwidth(2_000_000), world.latency(0.01):  # sizes now decide times
            assert world.run_in(client, attempt()) == "answered"
        with world.partition([server], [client]):
            assert world.run_in(client, attempt()) == "silence"
        for end, outcome in ((server.kill, "refused"), (server.crash, "silence")):
            end()
            assert world.run_in(client, attempt()) == outcome
            server.restart()
            world.run_for(1)
            assert world.run_in(client, attempt()) == "answered"
        return world.trace_hash


def all_traces():
    return [through_faults(pair, version, 1) for pair in PAIRS for version in (None, ssl.TLSVersion.TLSv1_3)]


if __name__ == "__main__":
    print(*all_traces())
