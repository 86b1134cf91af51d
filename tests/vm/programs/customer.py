"""A client in a pod of its own. It orders until the ledger has the file "closed", and any error ends it."""

import asyncio

from gossamer import Client

from worker import LEDGER, record

PAUSE_S = 3.0
TIMEOUT_S = 120.0


async def wait_for(name: str) -> None:
    while not (LEDGER / name).exists():  # noqa: ASYNC110
        await asyncio.sleep(PAUSE_S)


async def order(client: Client, number: int) -> None:
    await client.call("store", {"number": number}, timeout=TIMEOUT_S)
    record("confirmed", number)
    task = await client.submit("order", {"number": number})
    if number % 4 == 0:  # these stay open through all that happens to the pods
        await wait_for("closed")
    await task.signal("packed", True)
    record("completed", await task.result(timeout=TIMEOUT_S))


async def main() -> None:
    client = Client(join="shop-gossamer:17470", secret_file="/secrets/secret", timeout=TIMEOUT_S)
    async with client, asyncio.TaskGroup() as orders:
        number = 0
        while not (LEDGER / "closed").exists():
            record("ordered", number)
            orders.create_task(order(client, number))
            number += 1
            await asyncio.sleep(PAUSE_S)


asyncio.run(main())
