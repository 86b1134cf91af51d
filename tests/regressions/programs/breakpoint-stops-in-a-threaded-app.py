"""A threaded app calls `breakpoint()`. With each seed, pdb must stop in its function, and print its variables."""

import io
import pdb
import sys
from pathlib import Path

from gossamer.sim import World

Path("app.py").write_text("""import threading
def work():
    answer = 6 * 7
    breakpoint()
    return answer
threading.Thread(target=work).start()
""")
wrong = []
for seed in range(24):
    output = io.StringIO()
    debugger = pdb.Pdb(stdin=io.StringIO("p answer\nc\n"), stdout=output, nosigint=True, readrc=False)
    sys.breakpointhook = debugger.set_trace
    with World(seed=seed) as world:
        world.host("app", "app.py")
        world.run_for(1)
    if "(Pdb) 42" not in output.getvalue():
        wrong.append(output.getvalue().splitlines()[0].rpartition("/")[2])
if wrong:
    sys.exit(f"with {len(wrong)} of 24 seeds, pdb stopped in {wrong[0]} and could not print the app's variable")
