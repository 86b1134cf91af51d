"""Tracks the ``with`` blocks of locks and quotas that the running code is inside.

An asyncio task inherits the open blocks of the code that starts it, and a blocking call those of its thread.

A lock uses this to find which lease a caller releases. A node that stops waits for the open blocks, except those around
the caller of the stop, which cannot end before it.
"""

from contextvars import ContextVar

_BLOCKS: ContextVar[tuple[Block, ...]] = ContextVar("gossamer.blocks", default=())


class Block:
    """The code between the request for a lock or a quota and its release."""

    is_open = True


def open_blocks() -> tuple[Block, ...]:
    """Return the blocks around the caller, the innermost last."""
    return tuple(block for block in _BLOCKS.get() if block.is_open)


def enter_block() -> Block:
    """Begin a block around the caller. Any task or thread may end it, by clearing ``is_open``."""
    block = Block()
    _BLOCKS.set((*open_blocks(), block))
    return block
