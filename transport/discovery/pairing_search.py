"""Lets a new node find the member that shows a pairing code, by the usual sources of discovery.

The new node knows neither the name nor the secret of the mesh. So both sides announce themselves under one fixed tag,
which has nothing of the code in it.
"""

from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial

from gossamer.transport.base import PAIRING_TAG, Announcement, Discovery, Env, Hint
from gossamer.transport.identity import Identity, verify

# The purposes of their signatures. Each side accepts only that of the other, so two members do not answer each other.
_MEMBER = b"pairing member"
_JOINER = b"pairing joiner"


@asynccontextmanager
async def searching(
    env: Env,
    identity: Identity,
    port: int,
    on_hint: Callable[[Hint], None],
    *,
    is_member: bool,
    loopback_only: bool,
    listens_at: Callable[[str], bool] = lambda host: True,
) -> AsyncIterator[Sequence[Discovery]]:
    """Within the block, announce ``identity`` at ``port``, and look for the other side. Yields the sources."""
    own = _MEMBER if is_member else _JOINER
    other = _JOINER if is_member else _MEMBER
    announcement = Announcement(
        mesh_tag=PAIRING_TAG,
        node=identity.id,
        port=port,
        sign=partial(identity.sign, own, PAIRING_TAG),
        verify=lambda node, datagram, signature: verify(env.suite, node, other, PAIRING_TAG, datagram, signature),
        loopback_only=loopback_only,
        listens_at=listens_at,
    )
    sources = env.discoveries()
    async with AsyncExitStack() as started:
        for source in sources:
            await source.start(announcement, on_hint)
            started.push_async_callback(source.stop)
        yield sources
