"""Runs the case of CPython's tests that ``sys.argv[1]`` names, and writes its verdict to the file ``verdict``."""

import os
import sys
import unittest
from pathlib import Path


def main():
    from test import support

    support.use_resources = []
    # Its set-up would choose /bin/true as the program that does nothing, instead of Python.
    vars(sys.modules.get("test.test_subprocess", support)).pop("setUpModule", None)
    path = Path("verdict").absolute()
    result = unittest.TestResult()
    unittest.defaultTestLoader.loadTestsFromName(sys.argv[1]).run(result)
    if failed := result.errors + result.failures:
        path.write_text(f"differs {failed[0][1][-1500:]}")
    else:
        path.write_text(f"skipped {result.skipped[0][1]}" if result.skipped else "passed")
    os._exit(0)


if __name__ == "__main__":
    main()
