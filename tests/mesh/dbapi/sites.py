"""Data directories with real nodes in this process, which work apart and then meet."""

from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass
from itertools import count

from gossamer import Client, dbapi
from gossamer.crdt.tables.generations import generations_of
from gossamer.mesh.dbapi.statements import statements_in
from tests.mesh.cli.nodes import until
from tests.mesh.cli.test_up import gossamer, process
from tests.test_docs import environment

SECRET = "a secret for the tests of SQL connections"
ALONE = {"discovery": False, "listen": "127.0.0.1:0"}
TIMEOUT_S = 240

_MEETINGS = count(1)


@dataclass
class Arrival:
    meeting: int


class Site:
    def __init__(self, folder):
        self.folder = folder
        self.name = folder.name
        self.client = None  # while it runs

    @contextmanager
    def running(self, timeout=TIMEOUT_S, **node):
        """Yield a connection in which each statement commits by itself."""
        with Client(data=self.folder, node={**ALONE, **node}, secret=SECRET, timeout=timeout) as client:
            self.client = client
            with closing(self.connect(isolation_level=None)) as db:
                yield db

    def connect(self, **options):
        return dbapi.connect(self.client, **options)

    def offline(self, script):
        with self.running() as db:
            each(db, script)

    def command(self, *arguments, code=0):
        """Run ``gossamer`` for this directory, and return what it has printed."""
        run = process if "export" in arguments else gossamer  # which is quicker, but captures no bytes
        done = run(environment(), *map(str, arguments), "--data", str(self.folder))
        assert code is None or done.returncode == code, done.stderr
        return done.stderr if code else done.stdout

    def has_on_disk(self, text):
        return any(text.encode() in path.read_bytes() for path in self.folder.rglob("*") if path.is_file())

    def url(self, driver="gossamer"):
        return f"{driver}:///{self.folder}?secret={SECRET}&timeout={TIMEOUT_S}&discovery=false&listen=127.0.0.1:0"

    @property
    def address(self):
        return self.client.members()[0].addresses[0]

    @property
    def sql_file(self):
        (path,) = self.folder.glob("indexes/*/sql.db")
        return path


@contextmanager
def together(*sites, **node):
    """Yield a connection of each site, once all have the writes of all."""
    with ExitStack() as stack:
        first, *others = sites
        dbs = [stack.enter_context(first.running(**node))]
        address = first.address
        dbs += [stack.enter_context(site.running(bootstrap=address, **node)) for site in others]
        settle(*sites)
        yield dbs


def settle(*sites):
    """Return when each running site has all writes. Those of one site arrive in their order."""
    arrival = Arrival(next(_MEETINGS))
    tables = [site.client.table("arrivals", Arrival) for site in sites]
    for site, table in zip(sites, tables, strict=True):
        table[site.name] = arrival
    until(lambda: all(table.get(site.name) == arrival for table in tables for site in sites))


def meet(*sites):
    with together(*sites):
        pass


def seen_generations(doc, ids):
    """What a connection sends with its changes of these rows of the table "t"."""
    return {id: generation.number for id, generation in generations_of(doc, "t", ids).items()}


def each(db, statements):
    """Run these one by one. ``executescript`` would make one migration of them, if they change the schema."""
    for statement in statements_in(statements):
        db.execute(statement)


def rows(db, statement, *parameters):
    return db.execute(statement, parameters).fetchall()


def column(db, statement, *parameters):
    return [value for (value,) in rows(db, statement, *parameters)]
