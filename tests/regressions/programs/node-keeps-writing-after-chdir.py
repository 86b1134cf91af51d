"""A till opens its node with a relative `data=`, as the manual does, and later changes into its folder for exports.
The node then takes its own database for deleted, becomes read-only, and discards the sale that it had accepted.

Right: a running node keeps using the directory in which it started, and both sales are there after a restart."""

import os
import sys
from dataclasses import dataclass

from gossamer import Node


@dataclass
class Sale:
    cents: int


home = os.getcwd()
os.mkdir("exports")
error = None
try:
    with Node("till", data="till-data", discovery=False) as node:
        sales = node.table("sales", Sale)
        sales["1"] = Sale(420)
        node.space().flush()
        os.chdir("exports")
        sales["2"] = Sale(90)
        node.space().flush()
except Exception as failed:
    error = failed
os.chdir(home)
with Node("till", data="till-data", discovery=False) as node:
    stored = sorted(node.table("sales", Sale))
if error or stored != ["1", "2"]:
    sys.exit(
        f"after os.chdir, the sales on disk are {stored} of ['1', '2']: {type(error).__name__}: {str(error)[:150]}"
    )
