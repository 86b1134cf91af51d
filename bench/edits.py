"""The rate of edits to texts and lists with many tombstones, beside the previous release.

``python -m bench.edits [COMMIT] [--json]``. The releases take turns, and each edit is one change. A local edit is made
on one document, and a remote one is applied to another. A document collects its garbage before the timed edits.
"""

import json
import os
import subprocess
import sys
from pathlib import Path

from bench.release_tree import RELEASE, ROOT, source_of
from bench.table import Line, show

TURNS = 5
SPEED_MIN = 0.8
PROGRAM = """
import json, random, time
from gossamer.crdt import Change, Document

def queue(doc, number):
    doc.list("l").append(number)
    if number >= 100:
        del doc.list("l")[0]

def replace(doc, number):
    doc.text("t").replace(0, len(doc.text("t")), f"status {number}")

def correct(doc, number):
    text = doc.text("t")
    text.delete(len(text) - 1) if number % 4 == 3 else text.append("x")

def scatter(doc, number):
    text = doc.text("t")
    at = rng.randint(0, len(text))
    text.delete(at) if number % 3 == 2 and at < len(text) else text.insert(at, "x")

def rate(work, items):
    began = time.process_time()
    for item in items:
        work(item)
    return len(items) / (time.process_time() - began)

rates = {}
rng = random.Random(1)
for name, edit in {"queue": queue, "replaced text": replace, "typing": correct, "random places": scatter}.items():
    made = []
    writer, reader = Document("a", on_change=made.append, keep_history=False), Document("b", keep_history=False)
    for number in range(10_000):
        edit(writer, number)
    writer.collect_garbage()
    reader.apply(made)
    made.clear()
    rates[f"{name}, local"] = rate(lambda number: edit(writer, number), range(10_000, 20_000))
    received = [[Change.decode(change.encode())] for change in made]
    rates[f"{name}, remote"] = rate(reader.apply, received)
    assert reader.value == writer.value
print(json.dumps(rates))
"""


def turn(tree: Path) -> dict[str, float]:
    env = {**os.environ, "PYTHONPATH": str(tree)}
    rates: dict[str, float] = json.loads(subprocess.check_output([sys.executable, "-P", "-c", PROGRAM], env=env))
    return rates


def main(release: str = RELEASE) -> None:
    with source_of(release, "edits") as tree:
        ours, theirs = zip(*[(turn(ROOT), turn(tree)) for _ in range(TURNS)], strict=True)
    lines = []
    for what in ours[0]:
        best = max(rates[what] for rates in ours)
        released = max(rates[what] for rates in theirs)
        lines.append(Line(what, [best], "/s", beside={release: released}, times={release: SPEED_MIN}))
    show("edits", lines, [f"the best of {TURNS} turns, by CPU time, each after 10,000 edits of its kind"])


if __name__ == "__main__":
    main(*(word for word in sys.argv[1:] if not word.startswith("--")))
