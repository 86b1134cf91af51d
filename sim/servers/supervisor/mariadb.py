"""The real MariaDB as the program of a host."""

from collections.abc import Mapping

from gossamer.sim.servers.server import settings_as_text
from gossamer.sim.servers.supervisor.any_server import Server

# None of these concerns durability.
_DEFAULTS = {
    "innodb-buffer-pool-size": "32M",
    "innodb-log-file-size": "8M",  # each world copies that file
    "innodb-use-native-aio": "OFF",
    "skip-name-resolve": "ON",
    "character-set-server": "utf8mb4",  # as in Debian's package, and in MariaDB itself from 11.6 on
}
_SETUP = """
set -e
quietly() { "$@" >setup.log 2>&1 || { grep -i error setup.log >&2 || cat setup.log >&2; exit 1; }; }

# The program on the PATH may be a link or a wrapper, so it is asked for its real place.
export MYSQLD_BOOTSTRAP="$(command -v mariadbd)"
program=$(realpath "$("$MYSQLD_BOOTSTRAP" --version | sed 's/ *Ver .*//')")
ln -s "${program%/*/*}" base
PATH="$PATH:$PWD/base/bin:$PWD/base/scripts"

quietly mariadb-install-db "$@" --auth-root-authentication-method=normal --skip-test-db
quietly mariadbd "$@" --bootstrap <accounts.sql
test -s setup.sql || exit 0

# Only the client reads SQL as users write it, with comments and DELIMITER.
mariadbd "$@" --skip-networking >setup.log 2>&1 &
until test -S /run/mariadb.sock; do kill -0 $! && sleep 0.05 || exit 1; done
mariadb --no-defaults --socket=/run/mariadb.sock --user=root --default-character-set=utf8mb4 "$DATABASE" <setup.sql
kill $!
wait $!
"""


class MariaDB(Server):
    """A program for ``world.host`` that runs the installed MariaDB in virtual time, as ``Server`` does.

        world.host("db", MariaDB())  # mysql://root@db:3306/test

    Each world begins with ``database``, in which the SQL of ``setup`` has run. ``user`` has all rights, and logs in
    with ``password``. ``settings`` are the options of ``mariadbd``, such as ``{"wait_timeout": 60}``.
    """

    _HOW_TO_INSTALL = "install it with `apt install mariadb-server`"

    def __init__(
        self,
        *,
        user: str = "root",
        password: str = "",
        database: str = "test",
        setup: str = "",
        port: int = 3306,
        settings: Mapping[str, object] | None = None,
    ) -> None:
        for name, value in {"user": user, "password": password, "database": database, "setup": setup}.items():
            if not isinstance(value, str):
                raise TypeError(f"{name} must be a string, got {value!r}")
        chosen = _DEFAULTS | settings_as_text(settings, true="ON", false="OFF")
        options = ["--no-defaults", "--basedir={data}/base", "--datadir={data}/db", "--socket=/run/mariadb.sock"]
        options += [f"--{name}={value}" for name, value in (chosen | {"port": str(port)}).items()]
        account = f"{_quoted(user)}@`127.0.0.1`"  # it sees all clients there
        statements = [
            "SET NAMES utf8mb4;",
            "FLUSH PRIVILEGES;",  # such a server starts without its accounts
            f"CREATE DATABASE IF NOT EXISTS {_quoted(database)};",
            f"GRANT ALL ON *.* TO {account} IDENTIFIED BY {_literal(password)} WITH GRANT OPTION;",
        ]
        super().__init__(
            ["mariadbd", *options],
            port=port,
            files={"accounts.sql": "\n".join(statements).encode(), "setup.sql": setup.removeprefix("\ufeff").encode()},
            environ={"DATABASE": database},
            setup=["/bin/sh", "-c", _SETUP, "setup", *options],
        )


def _quoted(name: str) -> str:
    return "`" + name.replace("`", "``") + "`"


def _literal(text: str) -> str:
    return "'" + text.replace("\\", "\\\\").replace("'", "''") + "'"
