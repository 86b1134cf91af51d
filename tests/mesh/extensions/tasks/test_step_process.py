"""Steps with ``process=True``, in real processes."""

from __future__ import annotations

import asyncio
import importlib.util
import os
import signal
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path

import msgspec
import pydantic
import pytest

from gossamer import Agent, Fatal, Node, TaskContext, TookTooLong, Uncertain, UnfitValue

SCRIPT = """
import subprocess, sys
from dataclasses import dataclass
from gossamer import Agent, Node, TaskContext

@dataclass
class Page:
    number: int

def render(page: Page) -> Page:
    return Page(page.number + 1)

def hang(page: Page) -> None:
    subprocess.Popen([sys.executable, "-c", "import time; time.sleep(600)"])
    print("hangs at", page)
    sum(range(10**13))

agent = Agent("worker")

@agent.task("job")
def job(ctx: TaskContext) -> None:
    options = ctx.options(process=True)
    options.step("hang", hang, options.step("render", render, Page(1)))

with Node("alone", listen="127.0.0.1:0", discovery=False) as node:
    node.add(agent)
    node.submit("job").result()
"""


def run(job, module: str = "asyncio"):
    async def main():
        async with Node("alone", listen="127.0.0.1:0", discovery=False) as node:
            node.add(Agent("worker")).task("job", retries=0)(job)
            return await (await node.submit("job")).result(timeout=120)

    return pytest.importorskip(module).run(main())


def test_values_and_errors_come_back_with_their_classes() -> None:
    @dataclass(frozen=True)
    class Declined(Exception):
        code: int

    async def charge(code: int) -> None:
        raise Declined(code=code)

    async def job(ctx: TaskContext) -> int:
        options = ctx.options(process=True)
        with pytest.raises(Declined, match="in charge") as raised:
            await options.step("charge", charge, code=51)
        assert raised.value.code == 51
        with pytest.raises(FileNotFoundError, match="missing"):
            await options.step("read", os.stat, "missing")
        with pytest.raises(UnfitValue):
            await options.step("lazy", lambda: (number for number in range(3)))
        with pytest.raises(Fatal, match=r"`ctx`.*node"):
            await options.step("report", lambda: ctx.progress(1.0))
        assert await options.step("large", bytes, bytes(1 << 20)) == bytes(1 << 20)
        return await options.once("pid", os.getpid)

    assert run(job) != os.getpid()


@pytest.mark.parametrize("base", [msgspec.Struct, pydantic.BaseModel])
def test_a_model_that_cannot_be_imported_goes_there_and_back(base: type) -> None:
    class Page(base):
        number: int
        tags: list[str] = []  # noqa: RUF012

        def following(self):
            return Page(number=self.number + 1)

    Page.following.__annotations__["return"] = Page

    async def job(ctx: TaskContext) -> bool:
        second = await ctx.step("here", Page.following, Page(number=1))
        return await ctx.options(process=True).step("there", Page.following, second) == Page(number=3)

    assert run(job)


@pytest.mark.parametrize("module", ["asyncio", "uvloop"])
@pytest.mark.posix
def test_a_crash_or_a_hang_ends_only_the_step(module: str, tmp_path: Path) -> None:
    os.mkfifo(pipe := tmp_path / "pid")

    def hang() -> None:
        pipe.write_text(str(os.getpid()))
        sum(range(10**13))

    async def job(ctx: TaskContext) -> None:
        options = ctx.options(process=True)
        with pytest.raises(RuntimeError, match="signal 9"):
            await options.step("crash", signal.raise_signal, signal.SIGKILL)
        with pytest.raises(Uncertain, match="code 3"):
            await options.once("pay", os._exit, 3)
        with pytest.raises(TookTooLong):
            await ctx.options(process=True, timeout=0.05).step("slow", sum, range(10**13))
        hanging = asyncio.ensure_future(options.step("hang", hang))
        pid = int(await asyncio.to_thread(pipe.read_text))
        hanging.cancel()
        await asyncio.wait([hanging])
        with pytest.raises(ProcessLookupError):
            os.kill(pid, 0)

    run(job, module)


def test_a_module_that_was_loaded_by_its_path_is_found(tmp_path: Path, monkeypatch) -> None:
    """``gossamer run json.py`` loads the file in that way, since its name is taken."""
    (tmp_path / "json.py").write_text("def name():\n    return __name__\n")
    spec = importlib.util.spec_from_file_location("agent_json", tmp_path / "json.py")
    module = importlib.util.module_from_spec(spec)
    monkeypatch.setitem(sys.modules, "agent_json", module)
    spec.loader.exec_module(module)

    async def job(ctx: TaskContext) -> str:
        return await ctx.options(process=True).step("name", module.name)

    assert run(job) == "agent_json"


def test_the_process_of_a_script_and_its_programs_end_with_the_node(tmp_path: Path) -> None:
    (tmp_path / "app.py").write_text(SCRIPT)
    with subprocess.Popen([sys.executable, "app.py"], cwd=tmp_path, stderr=subprocess.PIPE, text=True) as node:
        try:
            assert "hangs at Page(number=2)\n" in node.stderr
        finally:
            node.kill()
        # The pipe ends only when each process that has inherited it has ended.
        node.communicate(timeout=60)
