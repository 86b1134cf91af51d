"""The checkers that only our own scenarios and tests use. Those of the built-in scenarios are in ``sim/checkers``."""
