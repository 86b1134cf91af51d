"""The benches that need a checkout: its history, or the servers that its tests start. They are not installed."""

import gossamer.bench

__path__ = [*__path__, *gossamer.bench.__path__]  # so ``python -m bench`` and ``python -m bench.NAME`` run all benches
