"""Lets researchers answer three questions about a topic, and streams one report."""

from collections.abc import AsyncIterator

from gossamer import Agent

agent = Agent("editor")
QUESTIONS = ("What is {}?", "Where does {} come from?", "Why do people like {}?")


@agent.capability("report")
async def report(topic: str) -> AsyncIterator[str]:
    """Stream a report on ``topic``."""
    for question in QUESTIONS:
        asked = question.format(topic)
        yield f"\n## {asked}\n\n"
        async for token in agent.node.call("research", asked, stream=True):
            yield token
