"""A mesh on several machines: nodes with the same secret file discover each other, without any addresses.

gossamer secret > mesh.secret       # once; then copy the file to each machine
python examples/lan.py mesh.secret  # on each
"""

import asyncio
import sys
from pathlib import Path

from gossamer import MemberDown, MemberUp, Node


async def main(secret: str) -> None:
    async with Node(secret=secret) as node:
        print(f"{node.name} at {', '.join(node.addresses)}; others join by the secret alone", flush=True)
        node.set("seen").add(node.name)
        async for fact in node.events():
            if isinstance(fact, MemberUp):
                print("+", fact.member_name, "of", sorted(node.set("seen")), flush=True)
            elif isinstance(fact, MemberDown):
                print("-", fact.member_name, fact.cause, flush=True)


if len(sys.argv) != 2:
    sys.exit("usage: python examples/lan.py SECRET_FILE")
asyncio.run(main(Path(sys.argv[1]).read_text()))
