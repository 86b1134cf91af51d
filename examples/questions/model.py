"""A language model: any service that speaks the OpenAI protocol, or a stand-in without a network.

Set OPENAI_BASE_URL (for example http://localhost:11434/v1), OPENAI_API_KEY if the service wants one, and OPENAI_MODEL.
Without OPENAI_BASE_URL and OPENAI_API_KEY the stand-in is used, and its answers are deterministic.
"""

import json
import os
import time
from collections.abc import AsyncIterator
from contextlib import suppress
from email.utils import mktime_tz, parsedate_tz

import aiohttp

from gossamer import Fatal, RetryAfter

BUSY_STATUSES = (408, 429, 502, 503, 504)
BUSY_PAUSE_S = 5.0  # if a busy service specifies no delay


def base_url() -> str | None:
    """The address of the service, or None for the stand-in."""
    default = "https://api.openai.com/v1" if os.environ.get("OPENAI_API_KEY") else None
    return os.environ.get("OPENAI_BASE_URL") or default


def model_name() -> str:
    return os.environ.get("OPENAI_MODEL", "gpt-4o-mini")


def description() -> str:
    if base_url() is None:
        return "a stand-in, which is no language model. Set OPENAI_BASE_URL or OPENAI_API_KEY for real answers"
    return f"{model_name()} at {base_url()}"


async def tokens(question: str) -> AsyncIterator[str]:
    """The answer, piece by piece."""
    base, key = base_url(), os.environ.get("OPENAI_API_KEY")
    if base is None:
        text = f"(stand-in) A good question: {question.lower().rstrip('?')} has {len(question.split())} words."
        for word in text.split():
            yield word + " "
        return
    request = {"model": model_name(), "messages": [{"role": "user", "content": question}], "stream": True}
    url = f"{base.rstrip('/')}/chat/completions"
    headers = {"Authorization": f"Bearer {key}"} if key else {}
    async with aiohttp.ClientSession() as session, session.post(url, json=request, headers=headers) as response:
        if response.status in BUSY_STATUSES:
            # The limit concerns all questions, so the others wait too.
            raise RetryAfter(pause_s(response.headers.get("Retry-After", "")), shared=True)
        if response.status != 200:
            message = f"{url} answered {response.status}: {(await response.text())[:200]}"
            # Waiting fixes no fault of the request, such as a wrong API key.
            raise Fatal(message) if response.status < 500 else RuntimeError(message)
        if response.content_type == "application/json":  # the service does not stream
            yield first_choice(await response.json(), url)["message"]["content"] or ""
            return
        is_complete = False
        async for line in response.content:
            # Of the lines of server-sent events, only "data" has content. Services also send comments while they work.
            field, _, data = line.decode().strip().partition(":")
            if field != "data" or not data:
                continue
            if data.strip() == "[DONE]":
                return
            choice = first_choice(json.loads(data), url)
            is_complete = is_complete or bool(choice.get("finish_reason"))
            yield choice.get("delta", {}).get("content") or ""
        if not is_complete:
            raise RuntimeError(f"{url} sent no complete answer")


def pause_s(retry_after: str) -> float:
    """Read a Retry-After header, which has seconds or a date."""
    with suppress(ValueError):
        return float(retry_after)
    date = parsedate_tz(retry_after)
    return BUSY_PAUSE_S if date is None else mktime_tz(date) - time.time()


def first_choice(body: dict, url: str) -> dict:
    """Raises an error that the service reports in the body. In a stream, it comes after the status 200."""
    if body.get("error"):
        raise RuntimeError(f"{url} reported an error: {body['error']!s:.200}")
    return (body.get("choices") or [{}])[0]


async def answer(question: str) -> str:
    """The whole answer."""
    return "".join([token async for token in tokens(question)]).strip()
