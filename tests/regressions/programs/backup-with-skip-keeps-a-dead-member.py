"""The shop's disk dies, and the nightly backup skips it from then on. Some file must still have the shop."""

import asyncio
import subprocess
import sys
from pathlib import Path

from gossamer import Node, verify_backup

SHOP = """
import asyncio, sys
from gossamer import Node
async def main():
    async with Node("shop", data="shop", secret="s" * 32, discovery=False, bootstrap=sys.argv[1]):
        await asyncio.Event().wait()
asyncio.run(main())
"""


async def main():
    async with Node("office", data="office", secret="s" * 32, discovery=False, listen="127.0.0.1:18001") as office:
        shop = subprocess.Popen([sys.executable, "-c", SHOP, "127.0.0.1:18001"])
        try:
            await office.wait_for_members(2, timeout=120)
            await office.backup("mesh.backup", all=True)
        finally:
            shop.kill()
            shop.wait()
        while any(member.name == "shop" and member.state == "alive" for member in office.members()):
            await asyncio.sleep(0.2)
        for _ in range(3):
            await office.backup("mesh.backup", all=True, skip=["shop"])


asyncio.run(main())
files = {path.name: [member.name for member in verify_backup(path).members] for path in Path().glob("mesh.backup*")}
if not any("shop" in names for names in files.values()):
    sys.exit(f"the only backup of the dead shop was replaced without a warning; what remains is {files}")
