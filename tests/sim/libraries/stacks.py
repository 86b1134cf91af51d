"""The hosts of each program in ``programs/``. Its file is in the working directory as ``app.py``."""

from collections.abc import Callable
from functools import partial
from typing import NamedTuple

from gossamer import sim


class Stack(NamedTuple):
    needs: str  # a module
    add_hosts: Callable[[sim.World], None]
    program: str = ""  # if it is not named after the stack


def scripts(*roles, share=()):
    def add_hosts(world):
        for role in roles:
            world.host(role, "app.py", args=[role], share=share)

    return add_hosts


def served(command, client="browser.py", *, restart=False):
    def add_hosts(world):
        main, *args = command.split()
        world.host("server", main, args=args, restart=restart)
        world.host("client", client)

    return add_hosts


def on_redis(command, world):
    main, *args = command.split()
    world.host("redis", sim.Redis(settings={"appendonly": "yes"}))
    world.host("worker", main, args=args, restart=True)
    world.host("client", "app:produce", restart=True)


def huey(world):
    world.host("server", "huey.bin.huey_consumer", args=["app.huey", "--workers=2"]).spawn("app:produce")


WORKERS = {
    "arq": "arq app.Settings",
    "celery": "celery --quiet --app=app worker --pool=solo --logfile=worker.log",
    "dramatiq": "app:work",
    "rq": "rq.cli:main worker --url=redis://redis --worker-class=rq.SimpleWorker",
}
STACKS = {
    "apscheduler": Stack("apscheduler", scripts("server")),
    "daphne": Stack("daphne", served("daphne --bind=0.0.0.0 app:app"), program="workers"),
    "dbos": Stack("dbos", scripts("server")),
    "diskcache": Stack("diskcache", scripts("server")),
    "django": Stack("django", served("app.py")),
    "huey": Stack("huey", huey),
    # Hypercorn exits if one of its workers is killed.
    "hypercorn": Stack(
        "hypercorn", served("hypercorn app:app --bind=0.0.0.0:8000 --workers=2", restart=True), program="workers"
    ),
    "logging": Stack("filelock", scripts("one", "other")),
    "loguru": Stack("loguru", scripts("one", "other")),
    "moto": Stack("moto", served("moto.server --host=0.0.0.0 --port=8000", "app.py")),
    "mqtt": Stack("amqtt", served("app:serve", "app:produce")),
    "persistqueue": Stack("persistqueue", scripts("server")),
    "schedule": Stack("schedule", scripts("server")),
    "sqlalchemy": Stack("aiosqlite", scripts("server")),
    "tortoise": Stack("tortoise", served("uvicorn app:app --host=0.0.0.0")),
    "trio": Stack("trio", scripts("server", "client")),
    "uvicorn": Stack("uvicorn", served("uvicorn app:app --host=0.0.0.0 --workers=2"), program="workers"),
    "waitress": Stack("waitress", served("waitress --port=8000 --asyncore-use-poll app:app")),
    **{name: Stack(name, partial(on_redis, command)) for name, command in WORKERS.items()},
    "flask": Stack("flask", scripts("server", "client")),
    # Its import takes half a second at each start, and the program does not use the client in its globals.
    "openai": Stack("openai", scripts("server", "client", share=["openai"])),
    "pysyncobj": Stack("pysyncobj", scripts("server", "client", "spare")),
    "redis": Stack("fakeredis", scripts("server", "client")),
    "socketio": Stack("socketio", scripts("server", "client")),
    "sqlmodel": Stack("sqlmodel", scripts("server", "client")),
}
