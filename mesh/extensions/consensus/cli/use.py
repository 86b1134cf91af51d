"""``gossamer consensus``: moves a mesh between its voters and etcd clusters."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from gossamer.mesh.cli.commands.dangers import ask_dangerous, dry_run_option, yes_option
from gossamer.mesh.cli.input.group import Command
from gossamer.mesh.cli.input.options import client_of, join_options, node_options
from gossamer.mesh.cli.output.printer import Output
from gossamer.mesh.cli.process.plugin import Plugin

if TYPE_CHECKING:
    from gossamer.mesh.cli.process.up_options import UpOptions

consensus = click.Group("consensus", help="Choose between voters and etcd.")
consensus.command_class = Command


@consensus.command()
@click.argument("target", type=click.Choice(("etcd", "voters")))
@yes_option
@dry_run_option
@node_options
def use(target: str, data: Path | None, mesh: str | None, as_json: bool) -> None:
    """Move the whole mesh to this node's etcd, or to voters.

    For etcd, first start one member with the new --consensus, and choose it with --data or --join. Members without a
    URL follow at once. Those with another URL refuse locks and keys until you correct or remove it.

    Nothing is copied, and fencing tokens can decrease, so stop all lock holders first. An unreachable member
    continues as before until it reconnects. Voters that were used earlier still have their keys of that time.
    """
    with client_of(data, mesh, is_any=target == "voters") as client:
        ask_dangerous(client, "consensus.use", target=target)
    Output(json=as_json).value(True, f"the mesh uses {target}")


use.params += join_options()


class ConsensusPlugin(Plugin):
    """The options of ``gossamer up``."""

    section = "Locks, leaders and keys"
    options = (
        click.option(
            "--consensus",
            metavar="URL",
            envvar="GOSSAMER_CONSENSUS",
            help="Keep locks, leaders and kv in this etcd cluster (etcd://HOST:PORT). Default: what the mesh uses.",
        ),
    )

    def configure(self, options: UpOptions, given: Mapping[str, Any]) -> UpOptions:
        return options.with_arguments(consensus=given["consensus"])
