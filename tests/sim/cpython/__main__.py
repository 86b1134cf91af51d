"""Runs CPython's tests of sockets and processes on simulated hosts: ``python -m tests.sim.cpython [GROUP...]``.

A case that does not pass there also runs on Linux, and counts only if it passes on Linux. The exit code is 1 if such a
case hangs or is not in ``differences.md``, or if fewer than 90 % of a group pass, leaving out what is refused.
Run it in a network namespace that has only loopback. If your Python was built without its tests, put the package
``test`` of the same version on PYTHONPATH. Debian has it as libpython3.X-testsuite.
"""

import argparse
import json
import os
import re
import sys
from pathlib import Path

from tests.sim.cpython import suite

SHARE_MIN = 0.9


def check(group, options):
    """Print the group's figures, and return whether they hold."""
    names = [name for name in suite.cases_of(group) if re.search(options.match, name)][:: options.every]
    verdicts = suite.run_all(suite.on_a_host, names, options.jobs)
    failed = [name for name in names if verdicts[name] != "passed"]
    passed = len(names) - len(failed)
    if not options.without_linux:
        real = suite.run_all(suite.on_linux, failed, 4 * options.jobs)  # these mostly sleep
        failed = [name for name in failed if real[name] == "passed"]
    else:
        failed = [name for name in failed if not verdicts[name].startswith("skipped")]
    known = suite.differences()
    rows = {name: suite.difference_of(name, known) for name in failed}
    unexpected = [name for name in failed if rows[name] is None or verdicts[name].startswith("hangs")]
    refused = sum(row is not None and row.is_refused for row in rows.values())
    counted = passed + len(failed) - refused
    print(f"{group}: {passed} of {counted} pass, {refused} more are refused, {len(unexpected)} unexpected", flush=True)
    for name in unexpected:
        print(f"  {name}: {verdicts[name].strip().splitlines()[-1][:200]}", flush=True)
    if options.verdicts:
        Path(options.verdicts, f"{group}.json").write_text(json.dumps({name: verdicts[name] for name in failed}))
    is_sample = options.match or options.every > 1
    return not unexpected and (is_sample or passed >= SHARE_MIN * counted)


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("groups", nargs="*", help=f"of {', '.join(suite.GROUPS)}")
    parser.add_argument("--match", default="", help="only the cases with this regular expression in their name")
    parser.add_argument("--every", type=int, default=1, metavar="N", help="only every Nth case")
    parser.add_argument("--jobs", type=int, default=os.cpu_count())
    parser.add_argument("--without-linux", action="store_true", help="assume that every case passes on Linux")
    parser.add_argument("--verdicts", metavar="FOLDER", help="write the full text of each failure there")
    options = parser.parse_args()
    if unknown := set(options.groups) - suite.GROUPS.keys():
        parser.error(f"unknown group {min(unknown)}: choose from {', '.join(suite.GROUPS)}")
    results = []
    for group in options.groups or suite.GROUPS:
        if suite.is_installed(group):
            results.append(check(group, options))
        else:
            print(f"{group}: this Python has no such tests")
    sys.exit(not results or not all(results))


main()
