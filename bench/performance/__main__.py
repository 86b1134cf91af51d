"""Measures, and then writes the page, its plots and the figures of the README."""

import argparse

from bench.performance import page, plots
from bench.performance.run import ROOT, Run


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--reuse", action="store_true", help="take the figures of the last run, after editing the text")
    if not parser.parse_args().reuse:
        Run.measure().save()
    run = Run.load()
    for path, text in page.texts(run).items():
        path.write_text(text, encoding="utf-8")
    plots.draw_all(run, ROOT / "docs/reference/plots")


if __name__ == "__main__":
    main()
