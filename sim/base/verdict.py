"""The error that checkers raise."""


class Violated(AssertionError):
    """An invariant does not hold. The message names the node that broke it, and what was expected."""
