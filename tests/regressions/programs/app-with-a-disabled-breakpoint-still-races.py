"""An app has a `breakpoint()` whose hook does nothing. Seeds still switch its threads, and find its lost update."""

import sys
import threading

from gossamer.sim import World

sys.breakpointhook = lambda: None


def main(counts):
    def work():
        breakpoint()
        count = counts[-1]
        counts.append(abs(count) + 1)

    for _ in range(4):
        threading.Thread(target=work).start()


def final_count(seed):
    counts = [0]
    with World(seed) as world:
        world.host("app", lambda: main(counts))
        world.run_for(1)
    return counts[-1]


finals = [*map(final_count, range(60))]
assert max(finals) == 4 and min(finals) < 4, finals
