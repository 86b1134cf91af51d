"""The agent of ``gossamer demo --web``: a newsroom whose work takes time, sometimes fails, and asks an editor."""

import asyncio
from dataclasses import dataclass
from random import Random
from typing import Literal

from gossamer.mesh.extensions.agents.agent import Agent
from gossamer.mesh.extensions.tasks.execution.context import TaskContext

agent = Agent("newsroom")
chance = Random()

ANSWER_S = 120.0  # a draft that no editor reviews is dropped, so that the inbox stays short


@dataclass
class Review:
    """An editor's decision on a draft."""

    publish: bool
    section: Literal["front page", "science", "culture"] = "science"
    comment: str = ""


@agent.capability("translate")
async def translate(text: str, language: Literal["fr", "de", "es"] = "fr") -> str:
    """Mark a text with its language. One call in twenty fails."""
    await asyncio.sleep(chance.uniform(0.01, 0.08))
    if chance.random() < 0.05:
        raise ConnectionError("the dictionary did not answer")
    return f"[{language}] {text}"


async def search(topic: str) -> list[str]:
    """A step that often needs a second try."""
    await asyncio.sleep(chance.uniform(0.5, 1.5))
    if chance.random() < 0.3:
        raise TimeoutError("the archive did not answer")
    return [f"A history of {topic}", f"{topic.title()} today"]


async def write(topic: str, sources: list[str]) -> str:
    """A step that is long enough to be interrupted."""
    await asyncio.sleep(chance.uniform(2.0, 5.0))
    return f"All about {topic}, from {len(sources)} sources."


async def publish(topic: str, section: str) -> str:
    """The step that must not run twice."""
    await asyncio.sleep(0.3)
    return f"{topic} is published in {section}"


@agent.task("article")
async def article(ctx: TaskContext, topic: str) -> str:
    """Search and write."""
    sources = await ctx.step("search", search, topic)
    ctx.progress(0.4, "writing")
    return await ctx.step("write", write, topic, sources)


@agent.task("edition")
async def edition(ctx: TaskContext, topic: str, articles: int = 2) -> list[str]:
    """Write several articles at once, each as a child task."""
    children = [await ctx.submit(article, {"topic": topic}, name=f"article {n + 1}") for n in range(articles)]
    texts = await asyncio.gather(*children)
    ctx.progress(0.8, "translating")
    await ctx.step("translate", agent.node.call, "translate", {"text": topic})
    return texts


@agent.task("report")
async def report(ctx: TaskContext, topic: str) -> str:
    """Write a draft, and publish it if an editor agrees."""
    draft = await ctx.step("write", write, topic, await ctx.step("search", search, topic))
    ctx.progress(0.7, "in review")
    try:
        review = await ctx.ask(f"Publish the report on {topic}?", draft, returns=Review, timeout=ANSWER_S)
    except TimeoutError:
        return "not reviewed"
    return await ctx.once("publish", publish, topic, review.section) if review.publish else "not published"
