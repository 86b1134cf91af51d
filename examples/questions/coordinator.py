"""The coordinator: one durable task for each question, which calls a worker in a step."""

import asyncio
import hashlib
import sys
from collections.abc import Iterator

from files import AnswersFile, Question

from gossamer import Agent, Node, RetryAfter, TaskContext, TaskFailed

OPEN_MAX = 64  # tasks at a time; the workers should have fewer slots, so that they are always busy
PATIENCE_S = 600  # for a rate limit, or workers that restart. A worker's Fatal ends it after three tries

agent = Agent("coordinator")


@agent.task("ask", max_concurrency=OPEN_MAX)
async def ask(ctx: TaskContext, question: str) -> str:
    """Get the answer to one question."""

    async def call_worker() -> str:
        try:
            # In a step, a call waits while all workers are busy, and avoids one that keeps failing.
            return await agent.node.call("answer", question, timeout=None)  # the worker limits the time
        except RetryAfter as limit:
            print(f"The model is busy: {question!r:.60} waits for {limit.seconds:.0f} s", file=sys.stderr)
            raise

    return await ctx.options(retry_for=PATIENCE_S).step("answer", call_worker)


async def answer_all(node: Node, questions: list[str], answers: AnswersFile) -> None:
    """Write an answer or an error for each of the questions that ``answers`` has no answer to."""
    missing = answers.resume(questions)
    done = len(questions) - len(missing)
    print(f"{done} of {len(questions)}", flush=True)
    node.add(agent)

    async def work(remaining: Iterator[Question]) -> None:
        nonlocal done
        for question in remaining:
            try:
                answers.add(question.text, answer=await answer_to(node, question))
                remark = ""
            except TaskFailed as failed:
                answers.add(question.text, error=failed.error)
                remark = f": {question.text!r:.60} failed: {failed.error}"
            done += 1
            print(f"{done} of {len(questions)}{remark}", flush=True)

    shared = iter(missing)
    await asyncio.gather(*(work(shared) for _ in range(OPEN_MAX)))
    answers.sort(questions)


async def answer_to(node: Node, question: Question) -> str:
    """Raises ``TaskFailed``."""
    # After a restart, the key finds the task of the earlier run, which may have its answer already.
    key = f"{hashlib.sha256(question.text.encode()).hexdigest()}-{question.repeat}"
    task = await node.submit(ask, {"question": question.text}, key=key)
    status = await task.refresh()
    if status.state == "failed":
        await task.retry()
    return await task
