"""Drawn crashes must find a transfer that takes two commits of SQLite."""

import asyncio
import sqlite3
from contextlib import closing

from gossamer.sim import Nemesis, World, draw_plan


def loses_money(seed: int) -> bool:
    async def main() -> None:
        while True:
            with closing(sqlite3.connect(f"{seed}.db", isolation_level=None)) as database:
                database.execute("CREATE TABLE IF NOT EXISTS entry (amount)")
                database.execute("INSERT INTO entry VALUES (-1)")
                database.execute("INSERT INTO entry VALUES (1)")
            await asyncio.sleep(0.5)

    with World(seed=seed) as world:
        bank = world.host("bank", main)
        world.run_for(1)
        Nemesis(world, draw_plan(world, 5, ["kill"])).run(5)
        with closing(sqlite3.connect(bank.path(f"{seed}.db"))) as database:
            return database.execute("SELECT sum(amount) FROM entry").fetchone() != (0,)


assert any(map(loses_money, range(60)))
