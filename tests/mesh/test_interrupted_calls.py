"""Ctrl-C at any step of a blocking call or block leaves the node usable, and the block's writes whole or undone."""

import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from itertools import count

import pytest

from gossamer import Client, Closed, Node

LOCAL = {"listen": "127.0.0.1:0", "discovery": False}
WAIT_S = 30.0
# A client's block has over a thousand steps in its caller's thread, and each try syncs the disk.
STRIDES = [23, pytest.param(1, marks=pytest.mark.slow)]

pytestmark = [
    pytest.mark.filterwarnings("ignore::pytest.PytestUnraisableExceptionWarning"),  # Ctrl-C in a finalizer
    pytest.mark.filterwarnings("ignore::ResourceWarning"),  # Ctrl-C just after ``open``
]


@dataclass
class Account:
    paid: int = 0
    received: int = 0


def interrupt(work, is_due):
    """Run ``work``, and raise KeyboardInterrupt at the first step for which ``is_due(frame, event)``. Return if it did.

    The steps are those at which Python handles signals: the start of a function, and the return from a built-in.
    """
    raised = []

    def on_step(frame, event, called):
        # Newer Pythons report the entry of ``with lock`` as a call, but handle no signal before its block is open.
        is_step = event == "call" or (event == "c_return" and called.__name__ != "__enter__")
        if is_step and is_due(frame, event):
            raised.append(True)
            raise KeyboardInterrupt

    try:
        sys.setprofile(on_step)
        work()
        sys.setprofile(None)
    except KeyboardInterrupt:
        pass
    finally:
        sys.setprofile(None)
    return bool(raised)


def skips_the_exit(frame, event):
    """Whether the ``__exit__`` of a block is about to begin. No context manager in Python survives Ctrl-C there."""
    return event == "call" and frame.f_code.co_name == "_exit_atomic"


def at_step(number):
    steps = count()
    return lambda frame, event: not skips_the_exit(frame, event) and next(steps) == number


def transaction(node, accounts):
    with node.space().transaction():
        old = accounts["a"]
        accounts["a"] = Account(old.paid + 1, old.received)
        accounts["a"] = Account(old.paid + 1, old.received + 1)


def edit(node, accounts):
    with accounts.edit("a") as account:
        account.paid += 1
        account.received += 1


def edit_in_transaction(node, accounts):
    with node.space().transaction():
        edit(node, accounts)


def transaction_in_edit(node, accounts):
    with accounts.edit("other"):
        transaction(node, accounts)


def failing_blocks(node, accounts):
    with pytest.raises(KeyError), node.space().transaction():
        accounts["a"] = Account(-1, 0)
        with accounts.edit("absent"):
            pass
    with pytest.raises(KeyError), accounts.edit("absent"):
        pass


def call_with_task(node, accounts):
    node.space().flush()


def check_each_step(node, accounts, work, stride=1):
    accounts.update({"a": Account(), "other": Account()})
    work(node, accounts)  # so that no import is interrupted
    pool = ThreadPoolExecutor(1)
    for number in count():
        was_interrupted = interrupt(lambda: work(node, accounts), at_step(number * stride))
        pool.submit(edit, node, accounts).result(WAIT_S)
        account = accounts["a"]
        assert account.paid == account.received > number, number
        if not was_interrupted:
            break
    pool.shutdown()
    assert number > 20
    return account


@pytest.mark.parametrize(
    "work", [transaction, edit, edit_in_transaction, transaction_in_edit, failing_blocks, call_with_task]
)
def test_a_node_survives_ctrl_c_at_each_step(tmp_path, work):
    with Node(data=tmp_path, **LOCAL) as node:
        last = check_each_step(node, node.table("accounts", Account), work)
    with Node(data=tmp_path, **LOCAL) as node:
        assert node.table("accounts", Account)["a"] == last


def write_in_a_block_that_continues(client, accounts):
    """After Ctrl-C in a call, its block sees all of that call's writes or none, and can still write."""
    with client.transaction():
        old = accounts["a"]
        try:
            accounts.update(dict.fromkeys(["a", "other"], Account(old.paid + 1, old.received + 1)))
        except KeyboardInterrupt:
            seen = accounts["a"]
            assert seen in (old, accounts["other"])
            accounts["a"] = seen
            raise


@pytest.mark.parametrize("stride", STRIDES)
@pytest.mark.parametrize("work", [edit, write_in_a_block_that_continues])
def test_a_client_survives_ctrl_c_at_each_step(tmp_path, work, stride):
    with Client(data=tmp_path, node=LOCAL, secret="a secret for this test") as client:
        check_each_step(client, client.table("accounts", Account), work, stride)


def test_a_node_stops_although_ctrl_c_has_skipped_the_end_of_a_transaction(tmp_path, caplog):
    with Node(data=tmp_path, **LOCAL) as node:
        accounts = node.table("accounts", Account)
        accounts["a"] = Account()
        assert interrupt(lambda: transaction(node, accounts), skips_the_exit)
    assert "a transaction is still open" in caplog.text
    with Node(data=tmp_path, **LOCAL) as node:
        assert node.table("accounts", Account)["a"] == Account()


def test_a_stop_frees_the_writers_of_an_edit_whose_end_ctrl_c_has_skipped():
    pool = ThreadPoolExecutor(1)
    with Node(**LOCAL) as node:
        accounts = node.table("accounts", Account)
        accounts["a"] = Account()
        assert interrupt(lambda: edit(node, accounts), skips_the_exit)
        writer = pool.submit(edit, node, accounts)
    assert isinstance(writer.exception(WAIT_S), Closed)
    pool.shutdown()


def test_a_node_whose_start_ends_just_before_ctrl_c_frees_its_directory(tmp_path):
    has_started = threading.Event()

    class Watched(Node):
        async def start(self):
            await super().start()
            has_started.set()

    def waits_for_the_start(frame, event):
        return frame.f_code.co_name == "acquire_interruptibly" and has_started.wait(WAIT_S)

    assert interrupt(Watched(data=tmp_path, **LOCAL).__enter__, waits_for_the_start)
    with Node(data=tmp_path, **LOCAL):
        pass
