"""The command line: ``gossamer``, or ``python -m gossamer``."""

from importlib import import_module

from gossamer.mesh.cli import __main__ as cli


def add_bench() -> None:
    """Register ``gossamer bench``. The benchmarks use the public API, so ``mesh`` cannot import them."""
    from gossamer.mesh.cli.commands.root import gossamer

    summary = "Run benchmarks on this machine, and compare each result with a baseline."
    gossamer.add_lazy("bench", summary, lambda: import_module("gossamer.bench.cli").command)
    gossamer.list_in("Tools", "bench", before="completion")


def main() -> None:
    """The entry point of the installed package."""
    cli.main(add_bench)


if __name__ == "__main__":
    main()
