"""A user deletes state.db to begin again with the same key. That is no damage, and the next backup is complete."""

import sys
from pathlib import Path

from gossamer import Node, create_backup

with Node("shop", data="shop", listen="127.0.0.1:0", discovery=False) as node:
    node.counter("sales").increment()
for path in Path("shop").glob("state.db*"):
    path.unlink()
with Node("shop", data="shop", listen="127.0.0.1:0", discovery=False) as node:
    node.counter("sales").increment(5)
    sales = node.counter("sales").value
if sales != 5 or create_backup("nightly", "shop").members[0].damaged_records:
    sys.exit("the fresh start counts as damage")
