"""A script has another secret than its mesh. The error of `confirm` advises checking the secret, and no certificate."""

import asyncio

from gossamer import Node, NotConfirmed


async def main() -> str:
    async with (
        Node(secret="a" * 32, listen="127.0.0.1:0", discovery=False) as shop,
        Node(secret="b" * 32, listen="127.0.0.1:0", discovery=False, bootstrap=shop.addresses, alone=False) as script,
    ):
        script.register("sale").set(1)
        try:
            await script.space().confirm("one", timeout=1)
        except NotConfirmed as error:
            return str(error)
    return ""


text = asyncio.run(main())
assert "the secret is the same" in text and "certificate" not in text, text
