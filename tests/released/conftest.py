"""The frozen files are run as their users run them, also those that are tests."""

import os

import pytest

collect_ignore = ["data", "parts", "programs"]


@pytest.fixture
def previous_python():
    python = os.environ.get("GOSSAMER_PREVIOUS_PYTHON")
    assert python, "GOSSAMER_PREVIOUS_PYTHON is not set; use `make test-previous`"
    return python
