"""Answers questions. Start as many as you like, on any machines:

gossamer run examples/questions/worker.py
"""

from model import answer

from gossamer import Agent

agent = Agent("answerer", max_concurrency=4)


@agent.capability("answer", idempotent=True)
async def answer_question(question: str) -> str:
    """Answer one question with the language model."""
    return await answer(question)
