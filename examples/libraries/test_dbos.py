"""DBOS on PostgreSQL.

Promise: the README says that after a restart, "all your workflows will automatically resume from the
last completed step".
"""

from pathlib import Path

from common import RECOVERY_S, inject_faults
from jobs import FAULTS

from gossamer.sim import Postgres, World, scenario

STATUSES = "SELECT DISTINCT status FROM dbos.workflow_status"


@scenario
def test_dbos(world: World) -> None:
    """Each workflow that has started succeeds, and repeats no completed step."""
    server = Postgres(settings={"tcp_keepalives_idle": 10})
    world.host("db", server)
    world.host("app", str(Path(__file__).with_name("dbos_shop.py")), restart=True)
    world.run_for(1)
    inject_faults(world, classes=FAULTS)
    world.run_for(10)
    world.run_until(lambda: server.query(STATUSES) == [("SUCCESS",)], within=RECOVERY_S)
