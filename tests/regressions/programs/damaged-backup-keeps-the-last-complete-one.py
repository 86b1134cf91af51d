"""A record is damaged between two nightly backups. The last backup that has it must not be destroyed."""

import sys
from pathlib import Path

from gossamer import Node, create_backup

with Node("shop", data="shop", listen="127.0.0.1:0", discovery=False) as node:
    node.store("own").put("key", "precious")
create_backup("nightly", "shop")
complete = Path("nightly").read_bytes()
state = Path("shop/state.db")
state.write_bytes(state.read_bytes().replace(b"precious", b"previous"))
for _ in range(2):
    create_backup("nightly", "shop")
if complete not in [path.read_bytes() for path in Path().glob("nightly.previous")]:
    sys.exit("the last complete backup is gone")
