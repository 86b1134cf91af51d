"""These tests need the extra."""

import pytest

pytest.importorskip("pycrdt")
