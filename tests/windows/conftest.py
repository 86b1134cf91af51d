"""These tests run on Windows only, which `make test-windows` provides by Wine."""

import sys

collect_ignore_glob = [] if sys.platform == "win32" else ["test_*.py"]
