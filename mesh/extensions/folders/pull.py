"""Brings a directory to the latest version of a folder, once or after each push."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Callable
from contextlib import aclosing
from functools import partial
from pathlib import Path
from typing import Any, TypeVar

from mesh.extensions.folders.errors import FolderError
from mesh.extensions.folders.extension import FoldersExtension
from mesh.extensions.folders.head import Head, check_name
from mesh.extensions.folders.push import describe
from mesh.extensions.folders.target import Status, Target, casefold_path
from mesh.extensions.folders.transfers import Transfer, run_all
from mesh.extensions.folders.tree import File, Tree, count_pieces, digest
from mesh.extensions.storage.errors import BlobDamaged, KeepersUnreachable, UnknownBlob

T = TypeVar("T")

UNAVAILABLE = (BlobDamaged, KeepersUnreachable, UnknownBlob)  # a returning member or a newer head can end each
EDITED = "it was edited here"
FOREIGN = "it was not written by a pull of this folder"


class Pull:
    """Writes one version into ``root``. It fetches all files before it changes the first one.

    Pieces are copied from the directory ``earlier`` where it has them. The default is ``root`` itself.
    """

    def __init__(self, folders: FoldersExtension, head: Head, root: Path, earlier: Path | None = None) -> None:
        self._context = folders.context
        self._contents = folders.contents(head.name)
        self._head = head
        self._target = Target(root, head.name)
        self._earlier = earlier or root
        self._own: dict[str, Status] = {}  # the files that a pull has written, and that are unchanged
        self._kept: dict[str, str] = {}  # what differs from the version and stays, with the reason
        self._written = 0
        self._removed = 0

    async def run(self) -> AsyncGenerator[dict[str, Any], None]:
        """Yield the progress, and then the event "pulled". Raises ``MeshError`` and ``OSError``."""
        target = self._target
        tree = await self._contents.tree(self._head)
        await self._offload(target.create)
        await self._offload(target.load)
        await self._offload(target.check_names, tree)
        await self._find_own_files()
        obsolete = sorted(target.ledger.files.keys() - {file.path for file in tree.files})
        aliases = {*map(casefold_path, obsolete)}
        missing = [file for file in tree.files if await self._must_write(file, aliases)]

        await self._offload(target.discard_staged, missing)
        transfers = [
            Transfer(file.piece_size(index), partial(self._fetch, file, index))
            for file in missing
            for index in range(len(file.pieces))
        ]
        async with aclosing(run_all("pulling", transfers)) as progress:
            async for event in progress:
                yield event
        for file in missing:
            await self._offload(target.finish, file)

        await self._remove(obsolete, tree)
        await self._install(missing, tree)
        await self._offload(target.discard_staged, [])
        counts = {"written": self._written, "removed": self._removed}
        yield {"event": "pulled", **describe(self._head), **counts, "kept": self._kept}

    async def _offload(self, function: Callable[..., T], *arguments: Any) -> T:
        return await self._context.offload(partial(function, *arguments))

    async def _content(self, path: str, status: Status) -> str:
        indexes = range(count_pieces(status.size))
        return digest(*[await self._offload(self._target.hash_piece, path, index) for index in indexes])

    async def _find_own_files(self) -> None:
        files = self._target.ledger.files
        for path in [*files]:
            status = await self._offload(self._target.status, path)
            if status is None:
                del files[path]
            elif status.is_file and (content := await self._content(path, status)) in files[path]:
                files[path] = [content]
                self._own[path] = status

    async def _must_write(self, file: File, aliases: set[str]) -> bool:
        ledger = self._target.ledger
        content = digest(*file.pieces)
        if file.path in self._own:
            return ledger.files[file.path] != [content] or file.is_executable != (file.path in ledger.executables)
        status = await self._offload(self._target.status, file.path)
        if status is None or not status.is_file or casefold_path(file.path) in aliases:
            return True  # what is there may be removed first, such as the same name in another case
        if status.size != file.size or await self._content(file.path, status) != content:
            self._kept[file.path] = EDITED if file.path in ledger.files else FOREIGN
        elif file.path in ledger.files:
            ledger.files[file.path] = [content]  # the edit was pushed, so the file follows the folder again
        return False

    async def _fetch(self, file: File, index: int) -> None:
        if not await self._offload(self._target.reuse_piece, file, index, self._earlier):
            data = await self._contents.get(file.pieces[index], file.piece_size(index))
            await self._offload(self._target.write_piece, file, index, data)

    async def _remove(self, obsolete: list[str], tree: Tree) -> None:
        target = self._target
        for path in obsolete:
            if path in self._own and await self._offload(target.remove, path, self._own[path]):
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
        for path in directories:
            if await self._offload(target.status, path) is None:
                ledger.directories.add(path)
        for file in files:
            ledger.files.setdefault(file.path, []).append(digest(*file.pieces))
        await self._offload(target.save)

        for path in directories:
            if obstacle := await self._offload(target.make_directory, path):
                self._kept[obstacle] = "it is a file or a link where the folder has a directory"
        for file in files:
            content = ledger.files[file.path].pop()
            if await self._offload(target.install, file, self._own.get(file.path)):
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
        await self._offload(target.save)


async def pull(folders: FoldersExtension, name: str, root: Path) -> AsyncGenerator[dict[str, Any], None]:
    """Yield the events of a ``Pull``. If a push releases its version meanwhile, it continues with the new one."""
    check_name(name)
    catalog = folders.catalog
    await catalog.refresh()
    while (head := catalog.get(name)) is not None:
        try:
            async with aclosing(Pull(folders, head, root).run()) as events:
                async for event in events:
                    yield event
            return
        except UNAVAILABLE as failed:
            await catalog.refresh()
            if catalog.get(name) == head:
                raise FolderError(explain(head, failed)) from failed
    raise FolderError(f"no online member knows a folder {name!r}. See `gossamer folder list`")


async def follow(folders: FoldersExtension, name: str, root: Path) -> AsyncGenerator[dict[str, Any], None]:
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
            async with aclosing(Pull(folders, head, root).run()) as events:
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
