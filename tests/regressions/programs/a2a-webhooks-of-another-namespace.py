"""One user has 10,000 tasks with webhooks. A user of another namespace can still register one."""

import asyncio

import aiohttp

from gossamer import Agent, Node
from gossamer.a2a import A2AGateway, Caller, Outbound

TOKENS = {f"a-token-that-belongs-to-{user}": Caller(user, user) for user in ("ada", "bob")}


async def echo(text: str) -> str:
    return text


async def send_with_webhook(node: Node, user: str, text: str) -> dict:
    message = {"messageId": text, "role": "ROLE_USER", "parts": [{"text": text}]}
    headers = {"A2A-Version": "1.0", "Authorization": f"Bearer a-token-that-belongs-to-{user}"}
    async with A2AGateway(node, tokens=TOKENS, outbound=Outbound(["127.0.0.1"])) as gateway:
        params = {"message": message, "configuration": {"taskPushNotificationConfig": {"url": gateway.url}}}
        call = {"jsonrpc": "2.0", "id": 1, "method": "SendMessage", "params": params}
        async with aiohttp.request("POST", gateway.url, json=call, headers=headers) as response:
            return await response.json()


async def main() -> None:
    async with Node("desk", listen="127.0.0.1:0", discovery=False) as node:
        for user in ("ada", "bob"):
            agent = Agent("writer", namespace=user)
            agent.task("echo")(echo)
            node.add(agent)
            while not any(record.ready for record in node.namespace(user).agents()):
                await asyncio.sleep(0.1)
        first = await send_with_webhook(node, "ada", "tea")

        # Real tasks would take minutes, so copy the stored target of the first task.
        space = node.space("mesh.a2a")
        task_id = first["result"]["task"]["id"]
        target = space.get(f"push/{task_id}")[task_id]
        for number in range(9_999):
            space.map(f"push/{number}")["hook"] = target

        reply = await send_with_webhook(node, "bob", "milk")
        assert "result" in reply, reply


asyncio.run(main())
