"""The command line: ``gossamer``, or ``python -m gossamer``."""

import os
import sys

from gossamer.mesh.cli import __main__ as cli


def fix_hash_seed() -> None:
    """Start this command again with a fixed hash seed, unless one is set, so that sets have one order in all runs."""
    from gossamer.transport.system.replace_process import replace_process

    command = [sys.executable, *sys.orig_argv[1:]]
    environ = dict(os.environ)
    if sys.flags.ignore_environment:
        # With -E, which the scripts of pipx have, Python would ignore the hash seed too. So leave out only the others.
        command = [sys.executable, "-sPm" if sys.flags.no_user_site else "-Pm", "gossamer", *sys.argv[1:]]
        environ = {name: value for name, value in environ.items() if not name.startswith("PYTHON")}
    elif environ.get("PYTHONHASHSEED"):
        return
    environ["PYTHONHASHSEED"] = os.environ.get("PYTHONHASHSEED") or "0"
    replace_process(command, environ)


def main() -> None:
    """The entry point of the installed package."""
    if sys.argv[1:2] == ["sim"]:
        fix_hash_seed()
    cli.main()


if __name__ == "__main__":
    main()
