"""The bench still finds the statements that record, and its code without them works."""

from __future__ import annotations

import pytest

from bench.metrics import code_without_metrics, measure


@pytest.mark.slow
async def test_the_bench_runs() -> None:
    assert [each.unit for each in await measure(turns=1)] == ["%", "%", "%", "ms", "ms"]
    with pytest.raises(LookupError, match="no metric"):
        code_without_metrics(pytest.approx)
