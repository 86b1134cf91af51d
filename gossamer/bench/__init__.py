"""Benchmarks. Each measures gossamer and a reference in turns, so their ratio holds on a busy machine too."""
