"""asyncpg-listen, with PostgreSQL.

Promise: the README says that the listener handles a lost connection.
"""

from asyncpg_listen import Notification, NotificationListener, NotificationOrTimeout, connect_func
from common import RECOVERY_S, inject_faults

from gossamer.sim import Postgres, World, scenario


async def listen(received: list) -> None:
    async def handle(event: NotificationOrTimeout) -> None:
        if isinstance(event, Notification):
            received.append(event)

    listener = NotificationListener(connect_func("postgresql://postgres@db/postgres"))
    await listener.run({"news": handle})


@scenario
def test_asyncpg_listen(world: World) -> None:
    """After the faults, the handler receives a notification."""
    received = []
    postgres = Postgres()
    world.host("db", postgres)
    world.host("app", lambda: listen(received))
    inject_faults(world)
    world.run_for(RECOVERY_S)
    postgres.query("NOTIFY news")
    world.run_until(lambda: len(received) == 1, within=10)
