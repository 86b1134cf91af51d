"""The blocking and the async client of OpenAI, against a small server."""

import asyncio
import sys
from contextlib import suppress

import openai
from aiohttp import web


async def complete(request):
    question = (await request.json())["messages"][-1]["content"]
    choice = {"index": 0, "finish_reason": "stop", "message": {"role": "assistant", "content": question.upper()}}
    return web.json_response({"id": "1", "object": "chat.completion", "created": 0, "model": "m", "choices": [choice]})


async def main():
    options = {"base_url": "http://server/v1", "api_key": "none", "timeout": 2}
    question = {"model": "m", "messages": [{"role": "user", "content": "tea"}]}
    blocking, client = openai.OpenAI(**options), openai.AsyncOpenAI(**options)
    while True:
        with suppress(openai.APIConnectionError):
            answers = [
                await client.chat.completions.create(**question),
                await asyncio.to_thread(blocking.chat.completions.create, **question),
            ]
            assert [answer.choices[0].message.content for answer in answers] == ["TEA", "TEA"]
            print("answered")
        await asyncio.sleep(0.5)


if sys.argv[1] == "server":
    app = web.Application()
    app.router.add_post("/v1/chat/completions", complete)
    web.run_app(app, port=80)
asyncio.run(main())
