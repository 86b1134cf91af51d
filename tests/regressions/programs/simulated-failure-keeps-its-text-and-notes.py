"""The failure of a world keeps its text, the seed in its first note, and the replay command in its last."""

import time

from gossamer.sim import NotReached, scenario


def recovered():
    return False


@scenario
def stuck(world):
    world.host("app", lambda: time.sleep(99))
    world.run_until(recovered, within=1)


outcome = stuck.run(7)
assert isinstance(outcome.error, NotReached)
assert str(outcome.error) == "recovered did not hold within 1 s"
assert outcome.error.__notes__[0].startswith("seed 7")
assert outcome.error.__notes__[-1].startswith("replay: ")
assert "\n" not in outcome.context()
