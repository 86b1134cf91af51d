"""Makes the files of a directory the new version of a folder, or deletes the folder."""

from collections.abc import AsyncGenerator, Sequence
from contextlib import aclosing, suppress
from functools import partial
from pathlib import Path
from typing import Any

from gossamer.mesh.base.dangers import Danger
from gossamer.mesh.base.errors import MeshError
from gossamer.mesh.core.extension import Context
from gossamer.mesh.extensions.folders.catalog import FOLDERS_MAX
from gossamer.mesh.extensions.folders.errors import FolderError
from gossamer.mesh.extensions.folders.extension import FoldersExtension
from gossamer.mesh.extensions.folders.head import STAMP_STEP, Head, check_name, next_stamp
from gossamer.mesh.extensions.folders.runners import find_runners, prepare_runners
from gossamer.mesh.extensions.folders.source import Entry, changed_during_push, hash_piece, read_piece
from gossamer.mesh.extensions.folders.transfers import Group, disk_groups, progress, run_all, run_each, size_of
from gossamer.mesh.extensions.folders.tree import (
    File,
    Piece,
    Tree,
    check_path,
    check_size,
    count_pieces,
    pieces_of,
)
from gossamer.mesh.extensions.storage.errors import BlobsFull
from gossamer.mesh.trust.policy import Need

WRITE_FOLDERS = Need(None, "push or delete folders")


class Push:
    """One push of the ``entries`` of ``root``. The folder changes only when all of them are stored."""

    def __init__(
        self,
        folders: FoldersExtension,
        name: str,
        root: Path,
        entries: Sequence[Entry],
        copies: int,
        *,
        restart: bool = False,
    ) -> None:
        check_name(name)
        check_size(len(entries), sum(entry.size for entry in entries))
        for entry in entries:
            check_path(entry.path)
        if all(entry.is_directory for entry in entries):
            raise FolderError(f"{root} has no file to push. To remove the folder: gossamer folder delete {name}")
        self._folders = folders
        self._context = folders.context
        self._catalog = folders.catalog
        self._contents = folders.contents(name)
        self._hashes = folders.hashes
        self._tracker = folders.hashes.new_tracker()
        self._name = name
        self._root = root
        self._entries = {entry.path: entry for entry in entries}
        self._private = sorted({entry.private for entry in entries if entry.private is not None})
        self._copies = copies
        self._restart = restart
        self._fewest_copies = copies
        self._stamp = 0
        self._absent: set[str] = set()  # the blobs that are new to their keepers

    async def run(self) -> AsyncGenerator[dict[str, Any]]:
        """Yield the progress, and then the event "pushed". Raises ``MeshError`` and ``OSError``."""
        self._context.rights.require(WRITE_FOLDERS)
        async with self._folders.pushing(self._name):
            await self._catalog.refresh()
            if self._catalog.get(self._name) is None and len(self._catalog.existing()) >= FOLDERS_MAX:
                raise FolderError(f"a mesh can have at most {FOLDERS_MAX:,} folders. Delete one first")
            self._stamp = next_stamp(self._catalog.latest(self._name), self._context.now_ms())
            tree = self._plan()
            pieces = pieces_of(tree.files)
            total = tree.size
            done = 0
            for group in disk_groups(pieces):
                await self._context._offload_long(partial(self._hash, group))
                done += size_of(group)
                yield progress("reading", done, total)
            missing = await self._renew(pieces)
            try:
                async with aclosing(run_all("pushing", missing, self._upload)) as events:
                    async for event in events:
                        yield event
                blob = await self._put(tree.encode())
            except BlobsFull as full:
                with suppress(MeshError):
                    await self._release_own_blobs()
                raise FolderError(
                    f"{self._root} does not fit on the members' disks, so the folder keeps its version. {full}"
                ) from full
            yield await self._publish(tree, blob)

    def _plan(self) -> Tree:
        """The new version, in which ``_hash`` has yet to name the pieces."""
        tree = Tree([], [], self._private)
        for entry in self._entries.values():
            if entry.is_directory:
                tree.empty_directories.append(entry.path)
            else:
                tree.files.append(File(entry.path, entry.size, entry.is_executable, [""] * count_pieces(entry.size)))
        return tree

    def _read(self, piece: Piece) -> bytes:
        return read_piece(self._root, self._entries[piece.file.path], piece.index)

    def _hash(self, group: Group) -> None:
        for piece in group:
            entry = self._entries[piece.file.path]
            blob = hash_piece(self._root, entry, piece.index, self._name, self._hashes, self._tracker)
            piece.file.pieces[piece.index] = blob

    async def _renew(self, pieces: list[Piece]) -> list[Piece]:
        """Renew the pieces that are stored already. Returns the others, and equal ones only once."""
        by_blob = {piece.blob: piece for piece in pieces}
        renewed = await self._contents.renew([*by_blob], self._stamp, self._copies)
        self._absent = renewed.absent
        self._fewest_copies = min([self._copies, *renewed.copies.values()])
        return [piece for blob, piece in by_blob.items() if blob not in renewed.copies]

    async def _upload(self, group: Group) -> None:
        data = await self._context._offload_long(lambda: {piece.blob: self._read(piece) for piece in group})
        absent = {blob: data[blob] for blob in data if blob in self._absent}
        stored = await self._contents.put_small(absent, self._stamp, self._copies)
        self._fewest_copies = min([self._fewest_copies, *stored.values()])

        async def put(piece: Piece) -> None:
            if await self._put(data[piece.blob]) != piece.blob:
                raise changed_during_push(self._entries[piece.file.path])

        await run_each([piece for piece in group if piece.blob not in stored], put)

    async def _put(self, data: bytes) -> str:
        blob, copies = await self._contents.put(data, self._stamp, self._copies)
        self._fewest_copies = min(self._fewest_copies, copies)
        return blob

    async def _publish(self, tree: Tree, blob: str) -> dict[str, Any]:
        # Members are asked first, since those that run the folder restart as soon as they have the head.
        old = await self._contents.older_than(self._stamp)
        existing = [known.name for known in self._catalog.existing()]
        offline = sorted(self._context.members.absent_disks())  # only they know whether they run the folder
        runners, silent = await find_runners(self._catalog, self._name)
        jobs = await prepare_runners(self._catalog, runners, self._stamp, self._restart)
        head = _sign(self._context, self._name, self._stamp, blob, tree)
        is_shared = await self._catalog.publish(head)
        winner = self._catalog.latest(self._name)
        if winner is not None and winner != head:
            action = "deleted" if winner.is_deleted else "pushed"
            raise FolderError(f"{winner.author_name} has {action} {self._name!r} meanwhile. Push again to replace that")
        if is_shared:  # else the others would have no whole version if this node failed now
            await self._contents.release(old, self._stamp, needed={blob, *tree.blobs})
        name_of = self._context.members.name_of
        return {
            "event": "pushed",
            **describe(head),
            "stamp": head.stamp,
            "copies": self._fewest_copies,
            "runners": {str(runner): name_of(runner) for runner in runners},
            "jobs": jobs,
            "silent": [*map(name_of, silent)],
            "offline": sorted(map(name_of, offline)),
            "existing": existing,
        }

    async def _release_own_blobs(self) -> None:
        """Release the blobs of a failed push, or the keepers would stay full for other programs and smaller pushes."""
        await self._catalog.refresh()
        head = self._catalog.get(self._name)
        needed = set() if head is None else {head.tree, *(await self._contents.tree(head)).blobs}
        after = self._stamp + STAMP_STEP // 2
        own = [blob for blob in await self._contents.older_than(after) if blob.epoch[1] == str(self._context.id)]
        await self._contents.release(own, after, needed)


async def delete(folders: FoldersExtension, name: str) -> bool:
    """Delete a folder, and what interrupted pushes have stored for it. Returns whether there was anything."""
    check_name(name)
    context = folders.context
    catalog = folders.catalog
    context.rights.require(WRITE_FOLDERS)
    async with folders.pushing(name):
        await catalog.refresh()
        stamp = next_stamp(catalog.latest(name), context.now_ms())
        contents = folders.contents(name)
        blobs = await contents.older_than(stamp)
        if catalog.get(name) is None and not blobs:
            return False
        context.dangers.begin(danger_of_delete(name))
        await catalog.publish(_sign(context, name, stamp, "", Tree([], [])))
        await contents.release(blobs, stamp)
        return True


def danger_of_delete(name: str) -> Danger:
    loss = f"the folder {name!r} is removed from all members. Pulled files stay, and runners keep their version"
    return Danger("folder.deleted", {"folder": name}, [loss])


def describe(head: Head) -> dict[str, Any]:
    return {"name": head.name, "version": head.version, "files": head.files, "bytes": head.size}


def _sign(context: Context, name: str, stamp: int, blob: str, tree: Tree) -> Head:
    now_ms = max(0, context.now_ms())
    head = Head(name, stamp, blob, len(tree.files), tree.size, now_ms, bytes(context.id), context.node.name)
    return head.sign(context.identity, context.mesh)
