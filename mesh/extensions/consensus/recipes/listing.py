"""Reads a range of keys page by page, as a consistent snapshot at one revision."""

from gossamer.mesh.extensions.consensus.base.backend import PAGE_ENTRIES_MAX, Backend, Page, Range, StoredKey
from gossamer.mesh.extensions.consensus.base.errors import Compacted

TRIES_MAX = 3  # tries of a listing whose revision is compacted between pages; then it raises ``Compacted``


async def read_all(
    backend: Backend, keys: Range, *, limit: int | None = None, stale: bool = False, timeout: float
) -> Page:
    """All entries, or the first ``limit``. ``timeout`` applies to each page."""
    entries: list[StoredKey] = []
    rest = keys
    revision = 0
    tries = 1
    while True:
        wanted = PAGE_ENTRIES_MAX if limit is None else min(PAGE_ENTRIES_MAX, limit - len(entries))
        try:
            page = await backend.read(rest, limit=wanted, revision=revision, stale=stale, timeout=timeout)
        except Compacted:
            if tries == TRIES_MAX:
                raise
            entries = []
            rest = keys
            revision = 0
            tries += 1
            continue
        entries += page.entries
        revision = revision or page.revision
        if not page.has_more or len(entries) == limit:
            return Page(tuple(entries), revision, page.has_more)
        rest = Range(entries[-1].key + b"\0", keys.end)
