"""patx/pickledb#85: the file is rewritten in place, so a kill during a dump loses all keys."""

import time

import pickledb

from gossamer.sim import scenario
from tests.sim.history.parts import under_faults


def app(saved):
    is_old = hasattr(pickledb, "load")
    db = pickledb.load("data.json", False) if is_old else pickledb.PickleDB("data.json")
    assert len(saved) < 2 or db.get("0"), "the old keys are gone"
    while True:
        db.set(str(len(saved)), "value")
        db.dump() if is_old else db.save()
        saved.append(1)
        time.sleep(0.5)


@scenario
def workload(world):
    saved = []
    world.host("app", lambda: app(saved))
    # Other faults find other bugs: the old release has a broken handler of SIGTERM, and the fixed one lacks fsync.
    under_faults(world, ["kill", "pause"])
