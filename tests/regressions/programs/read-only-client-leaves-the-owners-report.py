"""A kiosk that may only read has another default for a field. Its query does not change the owner's total."""

import asyncio
import json
import subprocess
import sys
from dataclasses import dataclass

from gossamer import Client, ControlSocket, Node


def gossamer(*args, check=True):
    done = subprocess.run([sys.executable, "-m", "gossamer", *args], capture_output=True, text=True)
    assert not (check and done.returncode), done.stderr
    return done


def invite(name, role):
    return gossamer("invite", name, "--role", role, "--key", "admin.key").stdout.strip()


@dataclass
class OldSale:
    cents: int


@dataclass
class Sale:
    cents: int
    quantity: int = 1


@dataclass
class KioskSale:
    cents: int
    quantity: int = 0


async def total():
    done = await asyncio.to_thread(
        gossamer, "sql", "SELECT sum(cents * quantity) AS t FROM sales", "--json", "--data", "shop"
    )
    return json.loads(done.stdout)[0]["t"]


async def main():
    options = {"data": "shop", "listen": "127.0.0.1:0", "discovery": False, "extensions": [ControlSocket]}
    async with Node(invite=SHOP, **options) as shop, Client(data="shop") as app:
        await app.table("sales", OldSale).put("1", OldSale(500))
        await app.table("sales", Sale).put("2", Sale(100, 2))
        before = await total()
        async with Client(join=shop.addresses, invite=KIOSK) as kiosk:
            kiosk.table("sales", KioskSale)
            await kiosk.sql("SELECT count(*) FROM sales")
        return before, await total()


gossamer("admin", "create", "--key", "admin.key")
SHOP, KIOSK = invite("shop", "admin"), invite("kiosk", "reader")
before, after = asyncio.run(main())
if before != after:
    sys.exit(f"a reader's query changed the owner's total from {before} to {after}")
