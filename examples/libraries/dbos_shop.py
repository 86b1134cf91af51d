"""The app of test_dbos.py. It is a script, so that each process gets its own copy of DBOS."""

import time
from pathlib import Path

from dbos import DBOS

URL = "postgresql://postgres@db/postgres"
DBOS(config={"name": "shop", "system_database_url": URL, "application_version": "1"})


@DBOS.step()
def charge(order_id: str) -> None:
    assert not Path(f"{order_id}.shipped").exists(), "a completed step runs again"


@DBOS.step()
def ship(order_id: str) -> None:
    Path(f"{order_id}.shipped").touch()
    time.sleep(0.3)


@DBOS.workflow()
def order() -> None:
    charge(DBOS.workflow_id)
    DBOS.sleep(1)
    ship(DBOS.workflow_id)


DBOS.launch()
for _ in range(8):
    DBOS.start_workflow(order)
    time.sleep(1)
time.sleep(3600)
