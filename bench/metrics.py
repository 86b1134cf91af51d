"""What metrics add to the CPU time of a message and of a call: ``python -m bench.metrics [TURNS]``.

Metrics cannot be switched off. So two nodes in this process take short turns with their own code, and with the same
code compiled without the statements that record. Each figure is the median of the ratios of neighbouring turns.
"""

import ast
import asyncio
import inspect
import re
import sys
import textwrap
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from types import CodeType
from typing import Any

from bench.pair import Work, added, processor_time, running_pair
from bench.table import Line, show
from gossamer.mesh.extensions.agents.caller import Caller
from gossamer.mesh.extensions.agents.runner import Runner
from gossamer.mesh.extensions.observe.metrics.extension import MetricsExtension
from gossamer.mesh.extensions.observe.metrics.history import STEP_S
from gossamer.mesh.extensions.observe.metrics.reading import read_figures
from gossamer.mesh.messaging.calls.requests import Direct
from gossamer.transport.link import EstablishedLink

TURNS = 600  # with a third of them, the figure of a call varied by 3 points on a busy machine
RECORDS = re.compile(r"traffic\.|messages_sent|metrics\.|has_failed")  # in a simple statement
RECORDING: tuple[Any, ...] = (
    EstablishedLink.try_send,
    EstablishedLink._pour,
    EstablishedLink._on_message,
    Direct.send,
    Caller.call,
    Runner._answer,
)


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
    codes: list[CodeType] = [code for code in module.co_consts if isinstance(code, CodeType)]
    return next(code for code in codes if code.co_name == function.__name__)


@contextmanager
def _running(codes: list[CodeType]) -> Iterator[None]:
    own = [function.__code__ for function in RECORDING]
    for function, code in zip(RECORDING, codes, strict=True):
        function.__code__ = code
    try:
        yield
    finally:
        for function, code in zip(RECORDING, own, strict=True):
            function.__code__ = code


async def compare(what: str, work: Work, times: int, turns: int, operations: int = 1) -> Line:
    """Compare ``work`` with and without metrics. A turn calls it ``times`` times, and a call does ``operations``."""

    async def turn(codes: list[CodeType]) -> float:
        with _running(codes):
            return await processor_time(work, times) / operations

    bare = partial(turn, [*map(code_without_metrics, RECORDING)])
    ours = partial(turn, [function.__code__ for function in RECORDING])
    await ours()
    return await added(what, bare, ours, turns, at_most=5, baseline="without metrics")


def _milliseconds(work: Callable[[], object]) -> float:
    began = time.process_time()
    work()
    return (time.process_time() - began) * 1e3


async def measure(turns: int) -> list[Line]:
    """Both nodes are counted: the sender and the receiver."""
    async with running_pair() as pair:
        metrics = MetricsExtension.of(pair.there).context.metrics
        return [
            await compare("a single message", partial(pair.send, 1), 100, turns),
            await compare("a message in a burst of 100", partial(pair.send, 100), 1, turns, operations=100),
            await compare("a call", pair.call, 25, turns),
            Line("one scrape", [_milliseconds(pair.there.metrics) for _ in range(20)], "ms"),
            Line(
                f"one point of the last hour, every {STEP_S} s",
                [_milliseconds(lambda: read_figures(metrics)) for _ in range(20)],
                "ms",
            ),
        ]


if __name__ == "__main__":
    given = [argument for argument in sys.argv[1:] if argument != "--json"]
    show("metrics", asyncio.run(measure(int(given[0]) if given else TURNS)))
