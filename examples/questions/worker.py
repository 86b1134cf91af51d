"""A worker, which answers questions. `ask.py` starts several. To offer "answer" in a mesh of your own:

gossamer run examples/questions/worker.py
"""

from model import answer

from gossamer import Agent

agent = Agent("answerer", max_concurrency=4)


@agent.capability("answer", idempotent=True, timeout=300)
async def answer_question(question: str) -> str:
    """Answer one question with the language model."""
    return await answer(question)
