"""Access lists, open files, the local socket and the loop of Windows."""

import asyncio
import ctypes
import os
import socket
from contextlib import closing
from datetime import datetime, timedelta
from pathlib import Path
from unittest.mock import Mock

import pytest

from gossamer.mesh.control.machine.data_directories import folder_name
from gossamer.mesh.extensions.agents.time_zones import zone_of
from gossamer.mesh.extensions.blobs.temporary import OutputFile
from gossamer.mesh.integrations.archive.sqlite_file import connect
from gossamer.transport.errors import KeyFileUnsafe
from gossamer.transport.keyfile import load_or_create_seed
from gossamer.transport.system import access_lists, files, local_socket, tcp_table, win32
from gossamer.transport.system.local_server import serve_locally
from gossamer.transport.system.network import keep_accepting
from gossamer.transport.system.private_files import create_private, how_to_hide
from gossamer.transport.system.socket_users import other_user
from gossamer.transport.system.user_ids import UNKNOWN_USER


def share(path: Path) -> None:
    descriptor = ctypes.c_void_p()
    win32.ConvertStringToDescriptor("D:(A;OICI;FA;;;WD)", 1, ctypes.byref(descriptor), None)
    win32.SetFileSecurity(str(path), 4, descriptor)


async def greet(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    writer.write(b"hello")
    writer.close()


async def answer_to(address: tuple[str, int], message: bytes) -> bytes:
    reader, writer = await asyncio.open_connection(*address)
    with closing(writer):
        writer.write(message)
        return await reader.read()


def test_a_key_is_private_in_a_shared_folder_and_refused_once_it_is_shared(tmp_path: Path) -> None:
    share(tmp_path)
    key = tmp_path / "node.key"
    load_or_create_seed(key, os.urandom)
    assert how_to_hide(key) is None
    share(key)
    with pytest.raises(KeyFileUnsafe, match=r"other users.*icacls .* \*S-1-1-0"):
        load_or_create_seed(key, os.urandom)


def test_the_log_of_an_archive_is_private_in_a_shared_folder(tmp_path: Path) -> None:
    share(tmp_path)
    for table in ("of_a_new_file", "after_a_restart"):
        with closing(connect(tmp_path / "archive.db")) as database:
            database.execute(f"CREATE TABLE {table} (value)")
            assert [how_to_hide(path) for path in tmp_path.iterdir()] == [None] * 3


async def test_only_a_client_with_the_token_is_served_however_many_are_silent(tmp_path: Path) -> None:
    listener = local_socket.LocalListener(tmp_path / "socket", 8)
    address = listener.socket.getsockname()
    async with await serve_locally(listener.socket, listener.token, greet, 8):
        silent = [await asyncio.open_connection(*address) for _ in range(8)]
        assert await answer_to(address, listener.token) == b"hello"
        assert await answer_to(address, listener.token[::-1]) == b""
        assert await silent[0][0].read() == b""
        for _, writer in silent:
            writer.close()
        listener.withdraw()


def test_a_client_avoids_the_port_of_a_server_that_has_ended(tmp_path: Path) -> None:
    listener = local_socket.LocalListener(tmp_path / "socket", 8)
    listener.withdraw()
    with listener.socket, local_socket.new_socket() as client, pytest.raises(ConnectionRefusedError):
        local_socket.connect(client, tmp_path / "socket")


def test_a_server_outlives_a_client_that_resets_before_it_is_accepted() -> None:
    class ResetOnce(asyncio.IocpProactor):  # Wine accepts such a connection
        has_failed = False

        def accept(self, listener: socket.socket) -> asyncio.Future:
            if not self.has_failed:
                self.has_failed = True
                raise ctypes.WinError(64)
            return super().accept(listener)

    async def main() -> bytes:
        listener = socket.create_server(("127.0.0.1", 0))
        keep_accepting(listener)
        async with await asyncio.start_server(greet, sock=listener):
            return await answer_to(listener.getsockname(), b"")

    with asyncio.Runner(loop_factory=lambda: asyncio.ProactorEventLoop(ResetOnce())) as runner:
        assert runner.run(main()) == b"hello"


def test_a_replacement_waits_for_a_reader_and_stays_private(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    target = tmp_path / "file"
    create_private(target).close()
    with target.open() as reader, closing(OutputFile(target)) as output:
        monkeypatch.setattr(files.time, "sleep", lambda _: reader.close())
        output.write(b"a\nb")
        output.finish()
        assert reader.closed
    assert target.read_bytes() == b"a\nb"
    assert how_to_hide(target) is None


def test_an_unfinished_file_is_removed(tmp_path: Path) -> None:
    OutputFile(tmp_path / "file").close()
    assert not [*tmp_path.iterdir()]


def test_reserved_names_get_folders_of_their_own(tmp_path: Path) -> None:
    folders = [folder_name(name) for name in ("con", "NUL.txt", "com1", "console", "a", "a.", "a..", ".", "..", "c:")]
    for folder in folders:
        (tmp_path / folder).mkdir()
    assert sorted(path.name for path in tmp_path.iterdir()) == sorted(folders)


def test_time_zones_are_known() -> None:
    assert zone_of("Europe/Berlin").utcoffset(datetime(2030, 7, 1)) == timedelta(hours=2)


@pytest.mark.parametrize("host", ["127.0.0.1", "::1"])
def test_a_connection_is_admitted_only_if_this_user_has_its_other_end(host, monkeypatch):
    monkeypatch.setattr(tcp_table, "FIRST_BYTES", 8)  # so that the buffer has to grow
    try:
        server = socket.create_server((host, 0), family=socket.AF_INET6 if ":" in host else socket.AF_INET)
    except OSError:
        pytest.skip("this machine has no IPv6")
    with server, socket.create_connection(server.getsockname()[:2]) as dialed, server.accept()[0] as accepted:
        ends = accepted.getsockname(), accepted.getpeername()
        assert other_user(*ends) is None
        listed = tcp_table.connections  # under Wine, its rows may lack their process
        monkeypatch.setattr(
            tcp_table,
            "connections",
            lambda: [tcp_table.Connection(row.local, row.remote, row.pid or os.getpid()) for row in listed()],
        )
        assert other_user(*ends) is None
        assert other_user(dialed.getsockname(), dialed.getpeername()) is None
        with monkeypatch.context() as patch:
            patch.setattr(access_lists, "current_user", lambda: "S-1-5-21-1-2-3-4567")
            assert other_user(*ends) == UNKNOWN_USER
        with monkeypatch.context() as patch:
            patch.setattr(win32, "OpenProcess", Mock(side_effect=PermissionError))
            assert other_user(*ends) == UNKNOWN_USER
        dialed.close()  # this user still has the accepted end, which must not count
        assert other_user(*ends) == UNKNOWN_USER
