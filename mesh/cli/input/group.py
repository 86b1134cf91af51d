"""The click command and group classes, with lazy loading, help sections and suggestions for mistyped names."""

import re
from collections.abc import Callable, Mapping, Sequence
from functools import cache
from typing import NamedTuple

import click

# Commands and options of other tools, and their equivalents here.
MEANT = {
    "start": "up", "join": "up", "serve": "up", "stop": "leave", "down": "leave", "quit": "leave",
    "ls": "members", "list": "members", "ps": "members", "peers": "members", "nodes": "members", "info": "status",
    "set": "put", "show": "get", "del": "delete", "rm": "delete", "inc": "incr", "dec": "decr", "keys": "dump",
    "pub": "publish", "sub": "subscribe", "version": "--version", "help": "--help",
    "--port": "--listen HOST:PORT", "--host": "--listen HOST:PORT", "--bind": "--listen HOST:PORT",
    "--connect": "--join HOST:PORT", "--peer": "--join HOST:PORT", "--bootstrap": "--join HOST:PORT",
    "--key": "--secret-file FILE", "--node": "--data NODE", "--format": "--json",
}  # fmt: skip
_NUMBER = re.compile(r"-(\d|\.\d)")


class Command(click.Command):
    """A command whose arguments may be negative numbers: ``incr hits -5`` needs no ``--``.

    A mistyped option stays an error; only what begins like a number is taken as an argument.
    """

    def __init__(self, *positional: object, **named: object) -> None:
        super().__init__(*positional, **named)  # type: ignore[arg-type]
        self.ignore_unknown_options = True  # click passes them on; ``parse_args`` has checked them

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        known = {name for each in self.get_params(ctx) for name in (*each.opts, *each.secondary_opts)}
        for text in args:
            if text == "--":
                break
            option = text.split("=", 1)[0]
            if text.startswith("-") and len(text) > 1 and option not in known and not _NUMBER.match(text):
                if (meant := MEANT.get(option, "")) and meant.split()[0] in known:
                    raise click.UsageError(f"No such option '{option}'. Did you mean '{meant}'?", ctx)
                raise click.NoSuchOption(option, ctx=ctx, possibilities=sorted(known))
        return super().parse_args(ctx, args)


class Lazy(NamedTuple):
    summary: str
    load: Callable[[], click.Command]


class Group(click.Group):
    """A command group whose help has sections. Commands that are in no section are hidden."""

    command_class = Command

    def __init__(self, *positional: object, sections: Mapping[str, Sequence[str]], **named: object) -> None:
        super().__init__(*positional, **named)  # type: ignore[arg-type]
        self._lazy: dict[str, Lazy] = {}
        self._sections = {title: [*names] for title, names in sections.items()}

    def add_lazy(self, name: str, summary: str, load: Callable[[], click.Command]) -> None:
        """Add a command that is loaded when it runs, and not for the list in the help."""
        self._lazy[name] = Lazy(summary, cache(load))

    def list_in(self, section: str, name: str, before: str = "") -> None:
        """Show a command in ``section``: ``before`` another if that is there, else at the end."""
        names = self._sections.setdefault(section, [])
        if name not in names:
            names.insert(names.index(before) if before in names else len(names), name)

    def list_commands(self, ctx: click.Context) -> list[str]:
        return [name for names in self._sections.values() for name in names]

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        lazy = self._lazy.get(cmd_name)
        return super().get_command(ctx, cmd_name) if lazy is None else lazy.load()

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        name = args[0]
        if ctx.parent is None and name in MEANT and self.get_command(ctx, name) is None:
            raise click.UsageError(f"No such command '{name}'. Did you mean 'gossamer {MEANT[name]}'?", ctx)
        return super().resolve_command(ctx, args)

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        for title, names in self._sections.items():
            rows = [(name, self._help(ctx, name)) for name in names]
            if rows:
                with formatter.section(title):
                    formatter.write_dl(rows)

    def _help(self, ctx: click.Context, name: str) -> str:
        if name in self._lazy:
            return self._lazy[name].summary
        command = super().get_command(ctx, name)
        return command.get_short_help_str(limit=100) if command else ""
