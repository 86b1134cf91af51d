"""What metrics add to the processor time of a message and of a call: ``python -m gossamer.bench.metrics [TURNS]``.

Metrics cannot be switched off. So two nodes in this process take short turns with their own code, and with the same
code compiled without the statements that record. Each figure is the median of the ratios of neighbouring turns.
"""

from __future__ import annotations

import ast
import asyncio
import inspect
import re
import sys
import textwrap
import time
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from statistics import median
from types import CodeType
from typing import Any

from gossamer import Agent, Message, Node
from gossamer.bench.table import Line, show
from mesh.agents.caller import Caller
from mesh.agents.runner import Runner
from mesh.messaging.calls.requests import Direct
from mesh.metrics.extension import MetricsExtension
from mesh.metrics.history import STEP_S
from mesh.metrics.reading import read_figures
from mesh.transport.link import EstablishedLink

TURNS = 600  # with a third of them, the figure of a call varied by 3 points on a busy machine
BODY = "x" * 100
RECORDS = re.compile(r"traffic\.|messages_sent|metrics\.|has_failed")  # in a simple statement
RECORDING: tuple[Any, ...] = (
    EstablishedLink.try_send,
    EstablishedLink._pour,
    EstablishedLink._on_message,
    Direct.send,
    Caller.call,
    Runner._answer,
)

Work = Callable[[], Awaitable[int]]  # does one turn, and returns the number of its operations


class _Remover(ast.NodeTransformer):
    removed = 0

    def visit(self, node: ast.AST) -> Any:
        if isinstance(node, ast.Assign | ast.AugAssign | ast.Expr) and RECORDS.search(ast.unparse(node)):
            self.removed += 1
            return ast.copy_location(ast.Pass(), node)
        return super().visit(node)


def code_without_metrics(function: Any) -> CodeType:
    """Raises ``LookupError`` if ``function`` records nothing, since the bench would then compare it with itself."""
    remover = _Remover()
    tree = remover.visit(ast.parse(textwrap.dedent(inspect.getsource(function))))
    if not remover.removed:
        raise LookupError(f"{function.__qualname__} records no metric: update RECORDING")
    module: CodeType = compile(tree, "<bench>", "exec")
    codes: list[CodeType] = [each for each in module.co_consts if isinstance(each, CodeType)]
    return next(each for each in codes if each.co_name == function.__name__)


@contextmanager
def _running(codes: list[CodeType]) -> Iterator[None]:
    own = [each.__code__ for each in RECORDING]
    for function, code in zip(RECORDING, codes, strict=True):
        function.__code__ = code
    try:
        yield
    finally:
        for function, code in zip(RECORDING, own, strict=True):
            function.__code__ = code


async def compare(what: str, work: Work, turns: int) -> Line:
    """The order within a pair of turns alternates."""
    codes = {True: [each.__code__ for each in RECORDING], False: [*map(code_without_metrics, RECORDING)]}
    took: dict[bool, list[float]] = {True: [], False: []}
    await work()
    for turn in range(turns):
        for has_metrics in (True, False) if turn % 2 else (False, True):
            with _running(codes[has_metrics]):
                began = time.process_time()
                count = await work()
                took[has_metrics].append((time.process_time() - began) / count)
    added = [100 * (ours / bare - 1) for ours, bare in zip(took[True], took[False], strict=True)]
    return Line(f"added to {what}", added, "%", at_most=5, note=f"{median(took[False]) * 1e6:.0f} µs without metrics")


def _milliseconds(work: Callable[[], object]) -> float:
    began = time.process_time()
    work()
    return (time.process_time() - began) * 1e3


async def measure(turns: int) -> list[Line]:
    """Both nodes are counted: the sender and the receiver."""
    agent, arrived = Agent("echo"), asyncio.Semaphore(0)

    @agent.capability("echo")
    async def echo(text: str) -> str:
        return text

    async def on_message(_: Message[str]) -> None:
        arrived.release()

    async def messages(at_once: int) -> int:
        for _ in range(100 // at_once):
            for _ in range(at_once):
                await here.send(there.id, BODY)
            for _ in range(at_once):
                await arrived.acquire()
        return 100

    async def calls() -> int:
        for _ in range(25):
            await here.call("echo", {"text": BODY})
        return 25

    local: dict[str, Any] = {"listen": "127.0.0.1:0", "discovery": False}
    async with Node("here", **local) as here, Node("there", bootstrap=here.addresses, **local) as there:
        there.add(agent)
        there.on_message(on_message)
        await here.wait_for_members(2, timeout=30)
        metrics = MetricsExtension.of(there).context.metrics
        return [
            await compare("a single message", lambda: messages(1), turns),
            await compare("a message in a burst of 100", lambda: messages(100), turns),
            await compare("a call", calls, turns),
            Line("one scrape", [_milliseconds(there.metrics) for _ in range(20)], "ms"),
            Line(
                f"one point of the last hour, every {STEP_S} s",
                [_milliseconds(lambda: read_figures(metrics)) for _ in range(20)],
                "ms",
            ),
        ]


if __name__ == "__main__":
    given = [each for each in sys.argv[1:] if each != "--json"]
    show("metrics", asyncio.run(measure(int(given[0]) if given else TURNS)))
