"""Without the simulator: after a transaction timeout, a ZEO server accepts no more commits."""

import multiprocessing
import os
import signal
import sys
import tempfile
import time

import transaction
import ZEO
from real import Server


class Freeze:
    """A second participant of a transaction, which stops the process after ZEO has voted."""

    def sortKey(self) -> str:
        return "~last"

    def tpc_begin(self, _: object) -> None:
        pass

    commit = tpc_begin

    def tpc_vote(self, _: object) -> None:
        os.kill(os.getpid(), signal.SIGSTOP)


def commit(should_freeze: bool) -> None:
    ZEO.connection(("127.0.0.1", 8100)).root.time = time.time()
    if should_freeze:
        transaction.get().join(Freeze())
    transaction.commit()


def can_commit() -> bool:
    client = multiprocessing.Process(target=commit, args=[False])
    client.start()
    client.join(20)
    client.kill()
    return client.exitcode == 0


with tempfile.TemporaryDirectory() as directory:
    options = ["--address=127.0.0.1:8100", f"--filename={directory}/Data.fs", "--timeout=3"]
    with Server(8100, sys.executable, "-m", "ZEO.runzeo", *options):
        assert can_commit()
        for seconds in (1, 5):
            frozen = multiprocessing.Process(target=commit, args=[True])
            frozen.start()
            os.waitpid(frozen.pid, os.WUNTRACED)
            time.sleep(seconds)
            frozen.kill()
            print(f"a client stalls for {seconds} s and dies. Another can commit:", can_commit())
