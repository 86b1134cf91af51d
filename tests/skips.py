"""Finds the tests that were skipped in every stage of `.ci/full`.

Each run of pytest appends to the file that ``--outcomes`` or ``GOSSAMER_OUTCOMES`` names. Afterwards,
``python -m tests.skips FILE`` exits with 1 if a skipped test has run nowhere, unless ``EXCUSED`` gives the reason.
"""

import json
import sys
from fnmatch import fnmatchcase
from pathlib import Path

# Patterns of test ids, each with the reason why no stage can run those tests.
EXCUSED = {
    "*/test_registry_drivers.py::*Dnsmasq]": "nodes only read DNS, so the tests that write do not apply",
    "*/test_registry_drivers.py::*None*": "real nodes need a server; simulated ones use the registry in memory",
    "*::test_histories_of_etcd_get_their_published_verdicts*": "the histories are Porcupine's, and are not shipped",
    "*/test_texts_against_libraries.py::test_a_whole_session*": "the traces are not shipped; see GOSSAMER_TRACES",
}


class Recorder:
    """The plugin that appends one line of JSON for each test: its id, and why it was skipped or else null."""

    def __init__(self, path):
        self.path = Path(path).absolute()
        self.outcomes = []

    def pytest_collectreport(self, report):
        if report.skipped:
            self.record_skip(report)

    def pytest_runtest_logreport(self, report):
        if report.skipped and not hasattr(report, "wasxfail"):
            self.record_skip(report)
        elif report.when == "call":
            self.outcomes.append((report.nodeid, None))

    def record_skip(self, report):
        _, _, reason = report.longrepr
        self.outcomes.append((report.nodeid, reason.removeprefix("Skipped: ")))

    def pytest_sessionfinish(self):
        with self.path.open("a", encoding="utf-8") as file:
            file.write("".join(json.dumps(outcome) + "\n" for outcome in self.outcomes))


def never_run(path):
    """Return the last reason for each test that was only skipped. A file or folder has run if one of its tests has."""
    outcomes = [json.loads(line) for line in Path(path).read_text(encoding="utf-8").splitlines()]
    ran = {test for test, reason in outcomes if reason is None}
    for file in {test.partition("::")[0] for test in ran}:
        ran.add(file)
        ran.update(folder.as_posix() for folder in Path(file).parents)
    return {test: reason for test, reason in outcomes if test not in ran}


def main(path):
    if not Path(path).stat().st_size:
        print(f"{path} is empty: no stage has recorded its tests")
        return 1
    unexcused = 0
    for test, reason in sorted(never_run(path).items()):
        excuse = next((excuse for pattern, excuse in EXCUSED.items() if fnmatchcase(test, pattern)), None)
        print(f"excused: {test}: {excuse}" if excuse else f"NEVER RUN: {test}: {reason}")
        unexcused += excuse is None
    if unexcused:
        print(f"skipped in every stage: {unexcused}. Add a stage to .ci/stage, or give the reason in tests/skips.py")
    return 1 if unexcused else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1]))
