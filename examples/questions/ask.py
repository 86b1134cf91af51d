"""Lets all workers answer a file of questions, one a line, and writes the answers as JSON:

python examples/questions/ask.py questions.txt answers.json

A worker that is killed meanwhile costs nothing: its questions are answered by the others.
"""

import asyncio
import json
import os
import sys
from pathlib import Path

from gossamer import Node


async def answers_to(questions: list[str]) -> list[str]:
    async with Node("asker", mesh=os.environ.get("QUESTIONS_MESH", "default")) as node:
        while not node.agents("answer"):  # noqa: ASYNC110
            await asyncio.sleep(0.1)  # the first worker may still start
        return await node.call_each(
            "answer", questions, progress=lambda done, total: print(done, "of", total, flush=True)
        )


questions_file, answers_file = map(Path, sys.argv[1:])
questions = [line.strip() for line in questions_file.read_text(encoding="utf-8-sig").splitlines() if line.strip()]
answers = dict(zip(questions, asyncio.run(answers_to(questions)), strict=True))
answers_file.write_text(json.dumps(answers, indent=2, ensure_ascii=False), encoding="utf-8")
