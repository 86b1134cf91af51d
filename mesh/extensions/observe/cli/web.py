"""The options of the page, and ``gossamer web``. Slow imports are deferred, so that help answers at once."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any, TextIO

import click
from click.core import ParameterSource

from gossamer.mesh.cli.input.options import PathName, ServerOption, client_of, command, node_options
from gossamer.mesh.cli.process.plugin import Plugin, with_options

if TYPE_CHECKING:
    from contextlib import AsyncExitStack

    from gossamer.mesh.cli.process.up_options import UpOptions
    from gossamer.mesh.node import Node

ADDRESS = "127.0.0.1:8088"

_FILE: dict[str, Any] = {"type": PathName(dir_okay=False), "default": None}
_OPTIONS: dict[str, dict[str, Any]] = {
    "write": {"is_flag": True, "help": "Let the page submit, answer and control tasks, and call agents."},
    "tokens": {**_FILE, "help": "File of tokens, one per line, in place of the one that the node makes."},
    "tls-cert": {**_FILE, "help": "Serve the page over TLS, with this certificate (PEM)."},
    "tls-key": {**_FILE, "help": "The TLS private key, if in a separate file."},
    "client-ca": {**_FILE, "help": "Authenticate page users with certificates signed by these CAs."},
    "host": {"metavar": "NAME[:PORT]", "multiple": True, "help": "An extra host name for the page. May be repeated."},
}


def _web_options(*, is_alone: bool) -> list[Callable[[Any], Any]]:
    """Declare the page's options. With ``is_alone`` the command serves only the page, so they need no prefix."""
    address = click.option(
        *(["--listen"] if is_alone else []),
        "--web",
        "web",
        metavar="HOST:PORT",
        default=ADDRESS if is_alone else None,
        show_default=is_alone,
        help="Serve a live page of the mesh at this address, with /metrics, /healthz and /readyz.",
    )
    options = [address]
    for name, settings in _OPTIONS.items():
        short = [f"--{name}"] if is_alone else []
        names = (*short, f"--web-{name}", f"web_{name}".replace("-", "_"))
        options.append(click.option(*names, cls=ServerOption, servers=("web",), **settings))
    return options


class WebPlugin(Plugin):
    """The page opens before the node starts, and closes after it has stopped, so that /healthz always answers."""

    section = "Live page and metrics"
    options = _web_options(is_alone=False)

    def configure(self, options: UpOptions, given: Mapping[str, Any]) -> UpOptions:
        from gossamer.mesh.extensions.observe.cli.page import WebOptions
        from gossamer.mesh.extensions.observe.web.own_node import OwnNode

        self._options = WebOptions.read(given)
        self._own = OwnNode()
        return options

    def check(self, options: UpOptions, name: str, data: Path) -> None:
        if self._options.address is not None:
            from gossamer.mesh.extensions.http.access import LIMITS, Owner
            from gossamer.mesh.extensions.http.cli.options import read_access

            read_access(self._options, self._options.address, LIMITS, Owner())

    async def prepare(self, until_exit: AsyncExitStack) -> None:
        from gossamer.mesh.extensions.observe.cli.page import open_page

        self._page = await until_exit.enter_async_context(open_page(self._options, self._own))

    async def serve(self, node: Node, until_stop: AsyncExitStack) -> dict[str, str]:
        return {"web": self._page.url} if self._page else {}

    def on_ready(self, node: Node, data: Path) -> None:
        from gossamer.mesh.extensions.observe.web.extension import WebExtension

        self._own.on_ready(data, node.metrics)
        if self._page is not None:
            extension = WebExtension.of(node)
            self._page.unlock_with(lambda: extension.token(data))
            if self._page.token is not None:
                extension.url = self._page.url

    def describe(self, stream: TextIO) -> list[str]:
        from gossamer.mesh.extensions.observe.cli.page import describe

        reminder = "in a terminal, `gossamer web` prints a link with it"
        return describe(self._page.url, self._page.token, stream, reminder) if self._page else []

    def on_stopping(self) -> None:
        self._own.on_stopping()


@command()
@with_options(_web_options(is_alone=True))
@node_options
def web(data: Path | None, mesh: str | None, as_json: bool, **options: Any) -> None:
    """Print the link to the live page of the mesh, and serve that page if the node does not.

    With one of the page's options, it always serves a page, until Ctrl-C. It also serves that node's /metrics and
    /readyz, and continues when the node restarts.

    The link contains the node's token, so only a terminal gets it. With --tokens or --client-ca, those replace that
    token. Give the page its own file of tokens, not that of a gateway.

    A call from the page may take 30 s, and shows the first 200 items of a stream. Each caller may send 100 requests a
    second and have 64 open; further ones get status 429. These requests are internal: in scripts, use the commands.
    """
    import asyncio

    from gossamer.mesh.cli.output.printer import Output
    from gossamer.mesh.extensions.observe.cli.page import WebOptions, print_own_pages, serve_beside

    out = Output(json=as_json)
    sources = map(click.get_current_context().get_parameter_source, options)
    if all(source is ParameterSource.DEFAULT for source in sources) and print_own_pages(data, mesh, out):
        return
    with client_of(data, mesh, is_any=True) as client:
        folder = client.data
    asyncio.run(serve_beside(WebOptions.read(options), folder, out))
