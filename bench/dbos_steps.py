"""The task of three steps in DBOS, set up as in its quick start: one process and one SQLite file.

``python -m bench.dbos_steps DIRECTORY`` serves turns for ``bench.tasks``.
"""

import asyncio
import sys

from dbos import DBOS

from bench.turns import STEPS, serve_turns


@DBOS.step()
async def add_one(number: int) -> int:
    return number + 1


@DBOS.workflow()
async def steps(number: int) -> int:
    for _ in STEPS:
        number = await add_one(number)
    return number


def main(data: str) -> None:
    DBOS(
        config={
            "name": "bench",
            "system_database_url": f"sqlite:///{data}/dbos.sqlite",
            "log_level": "ERROR",
            "enable_otlp": False,
            "run_admin_server": False,  # for the versions that have one
        }
    )
    DBOS.launch()
    try:
        asyncio.run(serve_turns(steps))  # a direct call is the fastest way to run a workflow
    finally:
        DBOS.destroy()


if __name__ == "__main__":
    main(sys.argv[1])
