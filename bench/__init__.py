"""The benchmarks, which run from a clone: ``python -m bench --help`` lists them.

Each measures gossamer and a reference in turns, so their ratio holds on a busy machine too.
"""
