"""Draws a module of sagas as source text, and loads it from a ``.py`` or a ``.pyc`` file."""

from __future__ import annotations

import py_compile
from importlib.util import module_from_spec, spec_from_file_location
from itertools import count
from pathlib import Path
from random import Random
from textwrap import indent

HEADER = '''
import asyncio
import contextlib
import functools

from gossamer import Agent, Fatal, TaskContext

agent = Agent("shop")


def retried(function):
    """Like tenacity, it catches everything, and raises again what it does not retry."""

    @functools.wraps(function)
    async def wrapper(*arguments):
        while True:
            try:
                return await function(*arguments)
            except BaseException as error:
                if not isinstance(error, KeyError):
                    raise

    return wrapper


@contextlib.asynccontextmanager
async def session():
    yield


@agent.task("release")
async def release(ctx: TaskContext, key: str) -> None:
    await ctx.step("release", services.release, key)


@agent.task("book")
async def book(ctx: TaskContext, key: str, seconds: float) -> None:
    await ctx.once("book", services.book, key, seconds)
'''
ONCE_S = (0, 0, 0.5, 3, 3, 15, 30, 90)  # also longer than a node's grace, and than the wait for a stalled node
LIMIT_S = (0.2, 2, 8, 20)
DEPTH = 3


class Writer:
    """Writes one saga. The key of each effect is ``ORDER/NAME``, and is also the name of its calls."""

    def __init__(self, rng: Random, order: str) -> None:
        self.rng = rng
        self.order = order
        self.names = (f"{order}/{number}" for number in count())

    def saga(self) -> str:
        rng = self.rng
        options = rng.choice(["", "", "", f", timeout={rng.choice(LIMIT_S)}, retries={rng.choice([0, 1])}"])
        head = f"@agent.task({self.order!r}{options})\n"
        if rng.random() < 0.15:
            body = "\n".join(self.leaf() for _ in range(rng.randint(1, 4)))
            lines = [line for line in body.splitlines() if "asyncio" not in line]
            body = "\n".join(lines).replace("await (await ", "(").replace("))  # child", ")).result()")
            return f"{head}def {self.order}(ctx: TaskContext):\n{block(body.replace('await ', '') or 'pass')}"
        decorator = rng.choice(["", "@retried\n"])
        return f"{head}{decorator}async def {self.order}(ctx: TaskContext):\n{block(self.body(DEPTH))}"

    def body(self, depth: int) -> str:
        kinds = [self.leaf] if depth == 0 else [self.leaf, lambda: self.compound(depth - 1)]
        return "\n".join(self.rng.choice(kinds)() for _ in range(self.rng.randint(1, 3 if depth == DEPTH else 2)))

    def leaf(self) -> str:
        rng, key = self.rng, next(self.names)
        seconds = rng.choice(ONCE_S)
        undo = f"services.note('undo called', {key!r})\nawait ctx.undo({key!r}, release, {{'key': {key!r}}})\n"
        booked = f"\nservices.note('booked', {key!r})"
        choices = {
            f"{undo}await ctx.once({key!r}, services.book, {key!r}, {seconds}){booked}": 6,
            f"{undo}await ctx.once({key!r}, services.book_in_thread, {key!r}, {seconds}){booked}": 2,
            f"{undo}await ctx.once({key!r}, agent.node.call, 'charge', {key!r}){booked}": 4,
            f"{undo}await (await ctx.submit(book, dict(key={key!r}, seconds={seconds}), name={key!r}))  # child": 2,
            f"{undo}await ctx.once({key!r}, services.decline, {key!r}, {rng.choice(LIMIT_S)})": 1,
            f"await ctx.step({key!r}, asyncio.sleep, {rng.choice(LIMIT_S)})": 2,
            f"await ctx.sleep({rng.choice(LIMIT_S)}, {key!r})": 2,
            "raise Fatal('sold out')": 0.5,
        }
        return rng.choices(list(choices), list(choices.values()))[0]

    def compound(self, depth: int) -> str:
        rng, body = self.rng, block(self.body(depth))
        name = next(self.names)
        one, two = (f"{prefix}_{name.replace('/', '_')}" for prefix in ("one", "two"))
        function = f"async def {one}():\n{body}\n"
        match rng.choice(["group", "group", "gather", "timeout", "wait_for", "decorator", "with", "finally", "except"]):
            case "group":
                starts = f"    group.create_task({one}())\n    group.create_task({two}())"
                other = f"async def {two}():\n{block(self.body(depth))}\n"
                return f"{function}{other}async with asyncio.TaskGroup() as group:\n{starts}"
            case "gather":
                return (
                    f"{function}async def {two}():\n{block(self.body(depth))}\nawait asyncio.gather({one}(), {two}())"
                )
            case "timeout":
                return f"async with asyncio.timeout({rng.choice(LIMIT_S)}):\n{body}"
            case "wait_for":
                return f"{function}await asyncio.wait_for({one}(), {rng.choice(LIMIT_S)})"
            case "decorator":
                return f"@retried\n{function}await {one}()"
            case "with":
                return f"async with session():\n{body}"
            case "finally":
                return f"try:\n{body}\nfinally:\n    await ctx.step({name!r}, asyncio.sleep, 0.5)"
            case _:
                caught = rng.choice(["BaseException", "asyncio.CancelledError", "Exception", "(KeyError, OSError)"])
                return f"try:\n{body}\nexcept {caught}:\n    raise"


def block(text: str) -> str:
    return indent(text, "    ")


def draw_source(rng: Random, orders: list[str]) -> str:
    return "\n\n\n".join([HEADER, *(Writer(rng, order).saga() for order in orders)]) + "\n"


def install(source: str, folder: Path, *, as_bytecode: bool) -> Path:
    """Write the module as it is deployed. Beside a ``.pyc`` file, no source remains."""
    path = folder / "generated_shop.py"
    path.write_text(source)
    if not as_bytecode:
        return path
    compiled = py_compile.compile(str(path), str(path.with_suffix(".pyc")), doraise=True)
    path.unlink()
    return Path(compiled)


def loader(path: Path):
    """A function that runs the module anew, as each start of a process does, and returns its agent."""
    spec = spec_from_file_location(path.stem, path)
    code = spec.loader.get_code(path.stem)

    def load(services):
        module = module_from_spec(spec)
        module.services = services
        exec(code, vars(module))
        return module.agent

    return load
