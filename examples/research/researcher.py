"""Answers one question about a topic, piece by piece."""

import sys
from collections.abc import AsyncIterator
from pathlib import Path

from gossamer import Agent

sys.path.append(str(Path(__file__).parent.parent / "questions"))
from model import tokens

agent = Agent("researcher")


@agent.capability("research")
async def research(question: str) -> AsyncIterator[str]:
    """Stream the answer to one question."""
    async for token in tokens(f"In {agent.config.get('style', 'a few words')}: {question}"):
        yield token
