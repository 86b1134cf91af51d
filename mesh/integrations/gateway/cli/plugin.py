"""The options for the addresses of gateways, and for the authentication of their clients."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import AsyncExitStack
from functools import partial
from typing import TYPE_CHECKING, Any

import click

from gossamer.mesh.base.extensions import entry_points
from gossamer.mesh.cli.input.options import PathName, ServerOption
from gossamer.mesh.cli.process.plugin import Plugin

if TYPE_CHECKING:
    from pathlib import Path

    from gossamer.mesh.cli.process.up_options import UpOptions
    from gossamer.mesh.node import Node


KINDS = entry_points("gateway")  # the class of each protocol's server

_detail = partial(click.option, cls=ServerOption, servers=tuple(KINDS))


class GatewayPlugin(Plugin):
    section = "A2A and MCP gateways"
    options = (
        *(
            click.option(f"--{kind}", metavar="HOST:PORT", help=f"Address of an {kind.upper()} gateway to all agents.")
            for kind in KINDS
        ),
        _detail(
            "--audience", default="gossamer", show_default=True, help="The audience that OIDC tokens must have."
        ),
        _detail(
            "--oidc", metavar="URL", default=None,
            help="Gateways accept tokens from this OpenID Connect provider.",
        ),
        _detail(
            "--tokens", type=PathName(dir_okay=False), default=None, envvar="GOSSAMER_TOKENS",
            help="File of tokens that gateways accept, one per line.",
        ),
        _detail(
            "--tls-cert", type=PathName(dir_okay=False), default=None,
            help="Serve gateways over TLS, with this certificate (PEM).",
        ),
        _detail(
            "--tls-key", type=PathName(dir_okay=False), default=None,
            help="The TLS private key, if in a separate file.",
        ),
        _detail(
            "--client-ca", type=PathName(dir_okay=False), default=None,
            help="Gateways accept client certificates signed by these CAs.",
        ),
        _detail("--no-auth", is_flag=True, help="Let remote clients in without authentication."),
        _detail(
            "--host", "hosts", metavar="NAME", multiple=True,
            help="An extra host name that gateways with --no-auth accept. May be repeated.",
        ),
        _detail(
            "--public-url", metavar="URL", default=None,
            help="Where clients reach the gateways through a proxy, such as https://example.com/team.",
        ),
        _detail(
            "--proxy", "proxies", metavar="NETWORK", multiple=True,
            help="Trust the X-Forwarded headers of this IP address or network, besides loopback. May be repeated.",
        ),
        _detail(
            "--keep-output", is_flag=True, servers=("a2a",),
            help="Keep the artifact 'output' of an A2A task even if it equals the result.",
        ),
    )  # fmt: skip

    def configure(self, options: UpOptions, given: Mapping[str, Any]) -> UpOptions:
        from gossamer.mesh.integrations.gateway.cli.endpoints import Gateways

        self._gateways = Gateways.read(given)
        self._limits = options.settings["gateway"]
        return options

    def check(self, options: UpOptions, name: str, data: Path) -> None:
        from gossamer.mesh.integrations.gateway.cli.endpoints import prepare

        prepare(self._gateways, self._limits)

    async def prepare(self, until_exit: AsyncExitStack) -> None:
        from gossamer.mesh.integrations.gateway.cli.endpoints import prepare

        self._open = prepare(self._gateways, self._limits)

    async def serve(self, node: Node, until_stop: AsyncExitStack) -> dict[str, str]:
        return await until_stop.enter_async_context(self._open(node))
