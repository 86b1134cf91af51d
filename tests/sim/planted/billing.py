"""A service that is loaded anew at each start."""

import sys

from tests.sim.planted.support import BILLING, serve

SEEN: set[str] = set()


async def charge(order: str) -> None:
    charges = BILLING["charges"]
    if "--fixed" in sys.argv:
        await BILLING.run(lambda: order in charges or charges.append(order))
    elif order not in SEEN:
        SEEN.add(order)
        await BILLING.run(charges.append, order)


async def main() -> None:
    await serve(charge)
