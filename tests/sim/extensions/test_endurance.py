"""A user's own task, with a fault of its node at each of its steps."""

from __future__ import annotations

import asyncio
import sqlite3
import tempfile
import time
from contextlib import closing
from pathlib import Path

import pytest

from gossamer import Agent, Fatal, TaskContext
from gossamer.sim import NotSimulated, survives

agent = Agent("press")


async def search(topic: str) -> list[str]:
    await asyncio.sleep(60.0)
    return [topic, "leaves"]


@agent.task("report")
async def report(ctx: TaskContext, topic: str) -> str:
    sources = await ctx.step("search", search, topic)
    pages = ctx.restored or []
    for each in sources[len(pages) :]:
        await ctx.sleep(20.0)
        pages = [*pages, each]
        await ctx.checkpoint(pages)
    return " ".join(pages) if await ctx.ask("Publish?", returns=bool) else ""


@agent.task("careless")
async def careless(ctx: TaskContext) -> str:
    await ctx.step("search", search, "tea")
    return agent.node.name


async def at_once(value: str) -> str:
    return value


@agent.task("order")
async def order(ctx: TaskContext) -> str:
    draft = await ctx.step("draft", at_once, "tea")
    if all(await asyncio.gather(ctx.ask("Legal?", returns=bool), ctx.ask("Paid?", name="paid", returns=bool))):
        await ctx.once("ship", search, draft)
    return draft


@agent.task("fickle")
async def fickle(ctx: TaskContext) -> None:
    await ctx.step(f"greet on {agent.node.name}", at_once, "hello")
    await ctx.sleep(5.0)


@pytest.mark.slow
def test_a_good_task_survives() -> None:
    survived = survives(report, {"topic": "tea"}, answers={"Publish?": True})
    assert survived.result == "tea leaves" and survived.kills == survived.cuts == survived.freezes >= 8


@pytest.mark.slow
@pytest.mark.parametrize(("seed", "nodes"), [pytest.param(0, 3, marks=pytest.mark.slow), (2, 2), (3, 1)])
def test_questions_are_answered_whatever_the_seed(seed: int, nodes: int) -> None:
    assert survives(order, answers={"Legal?": True, "paid": True}, seed=seed, nodes=nodes).result == "tea"


def test_another_path_is_found_although_the_result_is_the_same() -> None:
    with pytest.raises(AssertionError, match=r"killed after step\('greet on n\d'\).*another path"):
        survives(fickle)


def test_an_answer_of_the_wrong_type_is_reported() -> None:
    with pytest.raises(Exception, match="another type"):
        survives(order, answers={"Legal?": "perhaps", "paid": True})


def test_a_careless_one_is_found() -> None:
    with pytest.raises(AssertionError, match=r"its node killed at its start ended with 'n\d', but without faults with"):
        survives(careless)


def test_only_tasks_are_taken() -> None:
    with pytest.raises(TypeError, match=r"@agent\.task"):
        survives(search)


@pytest.mark.slow
def test_a_missing_answer_is_named() -> None:
    with pytest.raises(AssertionError, match=r"'paid'.*`answers`"):
        survives(order, answers={"Legal?": True}, nodes=1)


def test_wrong_arguments_do_not_pass() -> None:
    with pytest.raises(AssertionError, match="these arguments"):
        survives(report, {"topc": "tea"})


@agent.task("plain")
def plain(ctx: TaskContext, has_step: bool) -> object:
    if not has_step:
        return agent.node.name
    ctx.step("wait", time.sleep, 1)
    return ctx.submit(plain_child).result()


@agent.task("plain child")
def plain_child() -> str:
    return "done"


def test_a_plain_function_is_tested() -> None:
    with pytest.raises(AssertionError, match=r"killed.*start ended with"):
        survives(plain, {"has_step": False})
    survived = survives(plain, {"has_step": True}, faults=["kill"])
    assert survived.result == "done" and survived.kills >= 5


@agent.task("refuse")
async def refuse() -> None:
    raise Fatal("sold out")


def test_a_failure_is_a_result_with_a_warning() -> None:
    with pytest.warns(UserWarning, match=r"without.*fault"):
        assert "sold out" in survives(refuse, faults=["kill"]).result


@pytest.mark.parametrize(("is_private", "caller", "nodes"), [(True, None, 3), (True, "n2", 1), (False, "desk", 2)])
def test_the_nodes_have_the_rights_that_the_agent_needs(is_private: bool, caller: str | None, nodes: int) -> None:
    payroll = Agent("payroll", namespace="hr", private=is_private, callers=[caller] if caller else None)

    @payroll.task("pay")
    async def pay(ctx: TaskContext) -> str:
        assert ctx.caller is not None
        return await ctx.step("sign", at_once, ctx.caller.name)

    survived = survives(pay, caller=caller, nodes=nodes, faults=["kill"])
    assert survived.result == (caller or "n1") and survived.kills >= 2


@pytest.mark.parametrize("version", [None, 2, 3])
def test_the_given_version_is_the_one_that_runs(version: int | None) -> None:
    versions = Agent("versions")

    def define(number: int | None):
        @versions.task("report", version=number)
        async def report(ctx: TaskContext) -> str:
            return str(number)

        return report

    found = survives({each: define(each) for each in (None, 2, 3)}[version], faults=["kill"])
    assert (found.result, found.kills) == (str(version), 1)


def charge_in_text(path: str) -> None:
    with Path(path).open("a") as ledger:
        ledger.write("x")


def charge_in_sqlite(path: str) -> None:
    with closing(sqlite3.connect(path)) as ledger, ledger:
        ledger.execute("CREATE TABLE IF NOT EXISTS charges (cents)")
        ledger.execute("INSERT INTO charges VALUES (1)")


def charges_in_sqlite(path: str) -> int:
    with closing(sqlite3.connect(path)) as ledger:
        return ledger.execute("SELECT count(*) FROM charges").fetchone()[0]


@pytest.mark.parametrize(
    ("charge", "charges"),
    [(charge_in_text, lambda path: len(Path(path).read_text())), (charge_in_sqlite, charges_in_sqlite)],
    ids=["text", "sqlite"],
)
@pytest.mark.parametrize("is_undo", [False, True])
def test_the_file_of_a_stand_in_is_shared_or_refused(charge, charges, is_undo, tmp_path, monkeypatch) -> None:
    monkeypatch.chdir(tmp_path)
    ledger = Path("ledger")
    shop = Agent("shop")

    @shop.task("refund")
    async def refund(ctx: TaskContext) -> None:
        await ctx.step("refund", charge, "ledger")

    @shop.task("pay")
    async def pay(ctx: TaskContext) -> None:
        if is_undo:
            await ctx.undo("refund", refund)
            await ctx.sleep(60)
        else:
            await ctx.step("charge", charge, "ledger")

    with pytest.raises(NotSimulated, match=r"pass share=\[Path\('ledger'\)\]"):
        survives(pay, faults=["kill"])
    assert not ledger.exists()
    runs = []
    survives(pay, faults=["kill"], share=[ledger], setup=lambda: runs.append(1))
    assert charges("ledger") >= (1 if is_undo else len(runs))


def test_temporary_files_need_no_sharing() -> None:
    scratch = Agent("scratch")

    def convert() -> str:
        with tempfile.TemporaryDirectory() as folder:
            Path(folder, "draft").write_text("tea")
            return Path(folder, "draft").read_text()

    @scratch.task("convert")
    async def run(ctx: TaskContext) -> str:
        return await ctx.step("convert", convert)

    assert survives(run, faults=["kill"]).result == "tea"
