"""Brings a directory to the latest version of a folder, once or after each push."""

from collections.abc import AsyncGenerator, Callable, Collection, Sequence
from contextlib import aclosing, nullcontext
from functools import partial
from pathlib import Path
from typing import Any

from gossamer.mesh.extensions.blobs.chunks import SMALL_BYTES
from gossamer.mesh.extensions.folders.catalog import Catalog
from gossamer.mesh.extensions.folders.errors import FolderError
from gossamer.mesh.extensions.folders.extension import FoldersExtension
from gossamer.mesh.extensions.folders.head import Head, check_name
from gossamer.mesh.extensions.folders.push import describe
from gossamer.mesh.extensions.folders.target import Status, Target, casefold_path
from gossamer.mesh.extensions.folders.transfers import JOB_FILES_MAX, Group, disk_groups, run_all, run_each
from gossamer.mesh.extensions.folders.tree import ROOT, File, Piece, Tree, count_pieces, digest, pieces_of
from gossamer.mesh.extensions.storage.errors import BlobDamaged, KeepersUnreachable, UnknownBlob

UNAVAILABLE = (BlobDamaged, KeepersUnreachable, UnknownBlob)  # a returning member or a newer head can end each
EDITED = "it was edited here"
FOREIGN = "it was not written by a pull of this folder"


class Pull:
    """Writes one version into ``root``. It fetches all files before it changes the first one.

    Pieces are copied from the directory ``earlier`` where it has them. The default is ``root`` itself.
    """

    def __init__(
        self, folders: FoldersExtension, head: Head, root: Path, earlier: Path | None = None, *, umask: int = 0
    ) -> None:
        self._context = folders.context
        self._contents = folders.contents(head.name)
        self._hashes = folders.hashes
        self._head = head
        self._target = Target(root, head.name, umask)
        self._earlier = earlier or root
        self._own: dict[str, Status] = {}  # the files that a pull has written, and that are unchanged
        self._kept: dict[str, str] = {}  # what differs from the version and stays, with the reason
        self._written = 0
        self._removed = 0

    async def run(self) -> AsyncGenerator[dict[str, Any]]:
        """Yield the progress, and then the event "pulled". Raises ``MeshError`` and ``OSError``."""
        target = self._target
        tree = await self._contents.tree(self._head)
        target.private = await self._offload(lambda: tree.private_paths)
        await self._offload(target.create)
        await self._offload(target.load)
        await self._offload(target.check_names, tree)
        await self._find_own_files(tree)
        obsolete = sorted(target.ledger.files.keys() - {file.path for file in tree.files})
        missing = await self._find_missing_files(tree, obsolete)

        await self._offload(target.discard_staged, missing)
        # A simulated disk knows only syncs of single files.
        with nullcontext() if self._context.is_simulated else target.deferring_syncs(missing):
            async with aclosing(run_all("pulling", pieces_of(missing), self._fetch)) as progress:
                async for event in progress:
                    yield event
            await self._offload(target.sync_deferred)
        await self._offload_each(target.finish, missing)

        await self._remove(obsolete, tree)
        await self._install(missing, tree)
        await self._offload(target.discard_staged, [])
        counts = {"written": self._written, "removed": self._removed}
        yield {"event": "pulled", **describe(self._head), **counts, "kept": self._kept}

    async def _offload[T](self, function: Callable[..., T], *arguments: Any) -> T:
        return await self._context._offload_long(partial(function, *arguments))

    async def _offload_each[Item, T](
        self, function: Callable[[Item], T], items: Sequence[Item]
    ) -> list[tuple[Item, T]]:
        """Return each item with its result. Several calls share a job on the thread."""

        def call(batch: Sequence[Item]) -> list[tuple[Item, T]]:
            return [(item, function(item)) for item in batch]

        results = []
        for first in range(0, len(items), JOB_FILES_MAX):
            results += await self._offload(call, items[first : first + JOB_FILES_MAX])
        return results

    async def _digests(self, found: dict[str, Status], cacheable: Collection[str] = ()) -> dict[str, str]:
        """Hash the contents of local files, by path. For the ``cacheable`` paths, remembered hashes will do."""

        def hash_group(group: Group) -> None:
            for piece in group:
                hashes = self._hashes if piece.file.path in cacheable else None
                piece.file.pieces[piece.index] = self._target.hash_piece(piece.file.path, piece.index, hashes)

        files = [File(path, status.size, False, [""] * count_pieces(status.size)) for path, status in found.items()]
        for group in disk_groups(pieces_of(files)):
            await self._offload(hash_group, group)
        return {file.path: digest(*file.pieces) for file in files}

    async def _find_own_files(self, tree: Tree) -> None:
        files = self._target.ledger.files
        found = {}
        for path, status in await self._offload_each(self._target.status, [*files]):
            if status is None:
                del files[path]
            elif status.is_file:
                found[path] = status
        # A file is always read before it is replaced or removed, since an overlooked edit would be lost. A small one
        # is read sooner than it is synced for the cache.
        cacheable = {file.path for file in tree.files if file.size > SMALL_BYTES and self._is_in_ledger(file)}
        contents = await self._digests(found, cacheable)
        for path, content in contents.items():
            if content in files[path]:
                files[path] = [content]
                self._own[path] = found[path]

    def _is_in_ledger(self, file: File) -> bool:
        """Whether this version of the file is the one that a pull has written last."""
        ledger = self._target.ledger
        has_same_mode = file.is_executable == (file.path in ledger.executables)
        return has_same_mode and ledger.files.get(file.path) == [digest(*file.pieces)]

    async def _find_missing_files(self, tree: Tree, obsolete: list[str]) -> list[File]:
        """Return the files to write, and note those that stay because the user's file is in their place."""
        ledger = self._target.ledger
        aliases = {*map(casefold_path, obsolete)}
        others = {file.path: file for file in tree.files if file.path not in self._own}
        taken = {}
        for path, status in await self._offload_each(self._target.status, [*others]):
            # Anything else may be removed first, such as the same name in another case.
            if status is not None and status.is_file and casefold_path(path) not in aliases:
                taken[path] = status
        contents = await self._digests({path: taken[path] for path in taken if taken[path].size == others[path].size})
        for path in taken:
            content = digest(*others[path].pieces)
            if contents.get(path) != content:
                self._kept[path] = EDITED if path in ledger.files else FOREIGN
            elif path in ledger.files:
                ledger.files[path] = [content]  # the edit was pushed, so the file follows the folder again
        current = {file.path for file in tree.files if file.path in self._own and self._is_in_ledger(file)}
        return [file for file in tree.files if file.path not in current and file.path not in taken]

    async def _fetch(self, group: Group) -> None:
        target = self._target
        reused = await self._offload_each(partial(target.reuse_piece, earlier=self._earlier), group)
        needed = [piece for piece, is_reused in reused if not is_reused]
        data = await self._contents.get_small(needed)

        async def get(piece: Piece) -> None:
            data[piece.blob] = await self._contents.get(piece.blob, piece.size)

        await run_each([piece for piece in needed if piece.blob not in data], get)
        await self._offload_each(lambda piece: target.write_piece(piece, data[piece.blob]), needed)

    async def _remove(self, obsolete: list[str], tree: Tree) -> None:
        target = self._target

        def remove(path: str) -> bool:
            return path in self._own and target.remove(path, self._own[path])

        for path, is_removed in await self._offload_each(remove, obsolete):
            if is_removed:
                self._removed += 1
            else:
                self._kept[path] = EDITED
            del target.ledger.files[path]
        for path in sorted(target.ledger.directories - tree.directories, reverse=True):
            if await self._offload(target.remove_directory, path):
                target.ledger.directories.remove(path)

    async def _install(self, files: list[File], tree: Tree) -> None:
        target = self._target
        ledger = target.ledger
        directories = sorted(tree.directories)
        for path, status in await self._offload_each(target.status, directories):
            if status is None:
                ledger.directories.add(path)
        for file in files:
            ledger.files.setdefault(file.path, []).append(digest(*file.pieces))
        await self._offload(target.save)

        for _, obstacle in await self._offload_each(target.make_directory, directories):
            if obstacle is not None:
                self._kept[obstacle] = "it is a file or a link where the folder has a directory"
        await self._offload_each(target.hide, sorted(target.private))
        installed = await self._offload_each(lambda file: target.install(file, self._own.get(file.path)), files)
        for file, is_installed in installed:
            content = ledger.files[file.path].pop()
            if is_installed:
                self._written += 1
                ledger.files[file.path] = [content]
                ledger.executables.discard(file.path)
                if file.is_executable:
                    ledger.executables.add(file.path)
            else:
                in_the_way = await self._offload(target.obstacle, file.path) or file.path
                self._kept.setdefault(in_the_way, EDITED if ledger.files[file.path] else FOREIGN)
        ledger.files = {path: contents for path, contents in ledger.files.items() if contents}
        ledger.executables &= ledger.files.keys()
        await self._share_public_paths(tree)
        await self._offload(target.save)

    async def _share_public_paths(self, tree: Tree) -> None:
        """Open what is no longer private. This comes last, since the earlier contents were."""
        target = self._target
        paths = {ROOT, *tree.directories, *target.ledger.files}
        withheld = {path: bits for path, bits in target.ledger.withheld.items() if path in paths}
        target.ledger.withheld = withheld
        public = [path for path in withheld if path not in target.private]
        await self._offload_each(partial(target.share, kept=self._kept), public)


async def find_latest(catalog: Catalog, name: str, *, offline: bool = False) -> Head:
    """Return the version to pull. With ``offline``, the last one that this node knows will do."""
    check_name(name)
    if not await catalog.refresh(offline=offline) and not offline:
        raise FolderError(
            f"no member that keeps data answers, so the latest version of {name!r} is unknown. "
            "See `gossamer doctor`. To pull the last version that this machine knows, add --offline"
        )
    head = catalog.get(name)
    if head is None:
        raise FolderError(f"no online member knows a folder {name!r}. See `gossamer folder list`")
    return head


async def pull(
    folders: FoldersExtension, name: str, root: Path, *, offline: bool = False, umask: int = 0
) -> AsyncGenerator[dict[str, Any]]:
    """Yield the events of a ``Pull``. If a push releases its version meanwhile, it continues with the new one."""
    catalog = folders.catalog
    head = await find_latest(catalog, name, offline=offline)
    while True:
        try:
            async with aclosing(Pull(folders, head, root, umask=umask).run()) as events:
                async for event in events:
                    yield event
            return
        except UNAVAILABLE as failed:
            await catalog.refresh(offline=offline)
            if catalog.get(name) == head:
                raise FolderError(explain(head, failed)) from failed
            head = await find_latest(catalog, name, offline=offline)


async def follow(folders: FoldersExtension, name: str, root: Path, *, umask: int = 0) -> AsyncGenerator[dict[str, Any]]:
    """Pull each version. The event "waiting" reports each failure, after which it tries again."""
    check_name(name)
    catalog = folders.catalog
    await catalog.refresh()
    backoff = catalog.new_backoff()
    while True:
        head = catalog.get(name)
        if head is None:
            yield {"event": "waiting", "reason": f"there is no folder {name!r}; waiting for a push"}
            head = await catalog.wait_for_push(name, other_than=None)
        try:
            async with aclosing(Pull(folders, head, root, umask=umask).run()) as events:
                async for event in events:
                    yield event
        except FolderError as failed:
            yield {"event": "waiting", "reason": str(failed)}
        except (*UNAVAILABLE, OSError) as failed:
            if catalog.get(name) == head:
                yield {"event": "waiting", "reason": explain(head, failed)}
                await catalog.pause(backoff.next_s())
            continue
        backoff.reset()
        while catalog.get(name) == head:
            await catalog.changed.wait()


def explain(head: Head, failed: Exception) -> str:
    if isinstance(failed, OSError):
        return f"cannot write {failed.filename or head.label}: {failed.strerror or failed}"
    return f"no online member has all of {head.label} intact. Start the members that are offline, or push it again"
