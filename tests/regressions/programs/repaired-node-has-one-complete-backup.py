"""A damaged record is written again before the nightly backup. That backup is complete, and replaces the last one."""

import sys
from contextlib import suppress
from pathlib import Path

from gossamer import Node, StorageFault, create_backup

with Node("shop", data="shop", listen="127.0.0.1:0", discovery=False) as node:
    node.store("own").put("key", "precious")
create_backup("nightly", "shop")
state = Path("shop/state.db")
state.write_bytes(state.read_bytes().replace(b"precious", b"previous"))
with Node("shop", data="shop", listen="127.0.0.1:0", discovery=False) as node:
    with suppress(StorageFault):
        node.store("own").get("key")
    node.explain()
    node.store("own").put("key", "precious")
    backup = create_backup("nightly", "shop")
if backup.members[0].damaged_records or len(list(Path().glob("nightly*"))) != 1:
    sys.exit("the backup counts as incomplete")
