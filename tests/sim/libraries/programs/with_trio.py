"""A server and a client on trio. The server doubles numbers in a thread, and now and then in a subprocess."""

import itertools
import sys
from contextlib import suppress

import trio


async def double(stream):
    with suppress(trio.BrokenResourceError):
        if request := await stream.receive_some():
            number = int(request)
            if number % 4:
                answer = await trio.to_thread.run_sync(lambda: b"%d" % (2 * number))
            else:
                answer = (
                    await trio.run_process([sys.executable, "-c", f"print(2 * {number})"], capture_stdout=True)
                ).stdout
            await stream.send_all(answer)


async def ask():
    for number in itertools.count():
        with trio.move_on_after(2), suppress(OSError, trio.BrokenResourceError):
            async with await trio.open_tcp_stream("server", 8000) as stream:
                await stream.send_all(b"%d" % (number % 4))
                if answer := await stream.receive_some():
                    assert int(answer) == 2 * (number % 4)
                    print("answered")
        await trio.sleep(0.5)


if sys.argv[1] == "server":
    trio.run(trio.serve_tcp, double, 8000)
else:
    trio.run(ask)
