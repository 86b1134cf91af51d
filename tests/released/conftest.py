"""The programs of releases are run as their users run them, also those that are tests."""

import os

import pytest

collect_ignore_glob = ["*/programs/*"]


def python_in(variable):
    python = os.environ.get(variable)
    assert python, f"{variable} is not set; use `make test-previous`"
    return python


@pytest.fixture
def previous_python():
    return python_in("GOSSAMER_PREVIOUS_PYTHON")


@pytest.fixture
def oldest_python():
    """The Python of 0.6, the oldest release that may share a mesh with the checkout."""
    return python_in("GOSSAMER_OLDEST_PYTHON")
