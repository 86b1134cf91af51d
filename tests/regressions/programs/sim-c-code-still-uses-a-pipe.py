"""C code writes to a pipe, also through `dup2`, and closes it. A dropped file object closes its end too."""

import io
import os
import select
import threading

from gossamer.sim import World


def program():
    readable, writable = os.pipe()
    other = os.open(os.devnull, os.O_WRONLY)
    os.dup2(writable, other)
    threading.Timer(1, io.FileIO(other, "w", closefd=False).write, [b"a"]).start()
    select.select([readable], [], [])
    io.FileIO(other, "w").close()
    os.fdopen(writable, "wb").write(b"b")
    with open("file", "wb", buffering=0) as file:  # it gets one of these numbers
        os.write(file.fileno(), b"c")
    return os.read(readable, 9), os.read(readable, 9), os.path.getsize("file")


results = []
with World(seed=1) as world:
    world.host("app", lambda: results.append(program()))
    world.run_until(lambda: results, within=30)
assert results == [(b"ab", b"", 1)], results
