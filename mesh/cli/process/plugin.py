"""The plugin interface by which extensions add options and servers to ``gossamer up`` and similar commands."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Any, ClassVar, TextIO

import click

from gossamer.mesh.base.extensions import entry_points, load

if TYPE_CHECKING:
    from contextlib import AsyncExitStack
    from pathlib import Path

    from gossamer.mesh.cli.config.command import Section
    from gossamer.mesh.cli.process.up_options import UpOptions
    from gossamer.mesh.node import Node


class Plugin:
    """Hooks into the life cycle of a node's process. They are called in this order, and may raise ``ControlError``.

    The help imports every plugin, so a plugin imports the rest of its extension in its methods.
    """

    options: ClassVar[Sequence[Callable[[Any], Any]]] = ()  # decorators of click, in the order of the help
    section: ClassVar[str] = ""  # their heading in the help; without one they are among the "Other options"

    def configure(self, options: UpOptions, given: Mapping[str, Any]) -> UpOptions:
        """Read the values of its options from ``given``. Returns ``options`` with what they mean for the node."""
        return options

    def check(self, options: UpOptions, name: str, data: Path) -> None:
        """Validate for ``--check``, without opening or writing anything. The hooks below are then not called."""

    async def prepare(self, until_exit: AsyncExitStack) -> None:
        """The node is about to start. ``until_exit`` is closed when it has stopped."""

    async def prepare_directory(self, options: UpOptions, name: str, data: Path) -> None:
        """The node is about to open the directory ``data``, which may not exist yet."""

    def prepare_node(self, node: Node) -> None:
        """``node`` has its agents, and is about to start."""

    async def serve(self, node: Node, until_stop: AsyncExitStack) -> dict[str, str]:
        """The node runs. Returns the URLs of its servers, by kind. ``until_stop`` is closed before the node stops."""
        return {}

    def on_ready(self, node: Node, data: Path) -> None:
        """All servers listen, and the node answers commands in the directory ``data``."""

    def describe(self, stream: TextIO) -> list[str]:
        """Return lines for people, which follow the line "ready" on ``stream``."""
        return []

    def on_stopping(self) -> None:
        """The node is about to close its servers and its control socket."""


def installed_plugins() -> list[type[Plugin]]:
    """Return the plugins of all installed extensions."""
    return [load(extension, target) for extension, target in entry_points("up").items()]


def options_of[F: Callable[..., Any]](plugins: Iterable[type[Plugin]]) -> Callable[[F], F]:
    return with_options([option for plugin in plugins for option in plugin.options])


def sections_of(plugins: Iterable[type[Plugin]]) -> Iterator[Section]:
    """Yield the section in the help of each plugin that names one."""
    for plugin in plugins:
        if plugin.section:
            # A decorator shows its flags only when it is applied, so apply them to an empty command.
            command = click.Command(None)
            for add_option in plugin.options:
                add_option(command)
            yield plugin.section, [option.opts[0] for option in command.params]


def with_options[F: Callable[..., Any]](options: Sequence[Callable[[Any], Any]]) -> Callable[[F], F]:
    """Combine several click options into one decorator."""

    def add(function: F) -> F:
        for option in reversed(options):
            function = option(function)
        return function

    return add
