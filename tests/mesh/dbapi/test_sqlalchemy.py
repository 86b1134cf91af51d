"""The dialects, as programs use them. ``compliance/`` has SQLAlchemy's own suite."""

import asyncio
import json
from concurrent.futures import ThreadPoolExecutor
from datetime import datetime
from decimal import Decimal

import pytest

sa = pytest.importorskip("sqlalchemy")

from sqlalchemy.dialects.sqlite import insert  # noqa: E402
from sqlalchemy.exc import ArgumentError, IntegrityError, NotSupportedError  # noqa: E402
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine  # noqa: E402
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column, relationship  # noqa: E402

from tests.mesh.dbapi.sites import column, meet  # noqa: E402
from tests.mesh.dbapi.test_connection import Product  # noqa: E402


class Base(DeclarativeBase):
    pass


class Customer(Base):
    __tablename__ = "customer"

    id: Mapped[int] = mapped_column(primary_key=True)
    email: Mapped[str] = mapped_column(unique=True)
    visits: Mapped[int] = mapped_column(default=0, index=True)
    since: Mapped[datetime] = mapped_column(server_default=sa.func.now())
    details: Mapped[dict | None] = mapped_column(sa.JSON)
    sales: Mapped[list[Sale]] = relationship(cascade="all, delete-orphan")


class Sale(Base):
    __tablename__ = "sale"

    id: Mapped[int] = mapped_column(primary_key=True)
    customer_id: Mapped[int] = mapped_column(sa.ForeignKey("customer.id"))
    price: Mapped[Decimal] = mapped_column(sa.Numeric(8, 2))


def engine_of(site):
    engine = sa.create_engine(site.url())
    Base.metadata.create_all(engine)
    return engine


@pytest.fixture
def engine(hall):
    engine = engine_of(hall)
    yield engine
    engine.dispose()


@pytest.fixture
async def async_engine(hall):
    engine = create_async_engine(hall.url("gossamer+async"))
    async with engine.begin() as connection:
        await connection.run_sync(Base.metadata.create_all)
    yield engine
    await engine.dispose()


def described(engine):
    inspector = sa.inspect(engine)
    parts = ("columns", "pk_constraint", "foreign_keys", "indexes", "unique_constraints")
    return [repr(getattr(inspector, f"get_multi_{part}")()) for part in parts]


def test_sessions_at_two_sites_merge_and_reflection_still_shows_the_declarations(hall, van):
    for site in (hall, van):
        engine = engine_of(site)
        with Session(engine) as session, session.begin():
            session.add_all(
                Customer(email=email, details={"at": site.name}, sales=[Sale(price=Decimal(n)) for n in (1, 2)])
                for email in ("both", site.name)
            )
        engine.dispose()
    meet(hall, van)
    engine = engine_of(hall)
    with Session(engine) as session:
        found = [(it.email, it.details["at"], len(it.sales)) for it in session.scalars(sa.select(Customer))]
        assert sorted(found) == [("both", "hall", 2), ("both", "van", 2), ("hall", "hall", 2), ("van", "van", 2)]
        upsert = insert(Customer).values(email="van").on_conflict_do_update(["email"], set_={"visits": 5})
        assert session.scalar(upsert.returning(Customer.details)) == {"at": "van"}
    plain = sa.create_engine("sqlite://")
    Base.metadata.create_all(plain)
    assert described(engine) == described(plain)
    engine.dispose()
    plain.dispose()


def test_a_nested_transaction_fails_alone_and_commits_with_its_parent(engine):
    for ending, expected in (("rollback", []), ("commit", ["ann", "bob"])):
        with Session(engine) as session:
            for email in ("ann", "ann", "bob"):
                try:
                    with session.begin_nested():
                        session.add(Customer(email=email))
                except IntegrityError:
                    assert email == "ann"
            getattr(session, ending)()
            assert session.scalars(sa.select(Customer.email).order_by(Customer.id)).all() == expected


def test_for_update_excludes_other_sessions(engine):
    def visit(_):
        with Session(engine) as session, session.begin():
            session.scalars(sa.select(Customer).with_for_update()).one().visits += 1

    with Session(engine) as session, ThreadPoolExecutor(4) as pool:
        session.add(Customer(email="ann"))
        session.commit()
        list(pool.map(visit, range(40)))
        assert session.scalar(sa.select(Customer.visits)) == 40


def test_workers_may_create_the_tables_at_once(hall):
    with ThreadPoolExecutor(4) as pool:
        for engine in [*pool.map(engine_of, [hall] * 4)]:
            assert sa.inspect(engine).get_table_names() == ["customer", "sale"]
            engine.dispose()


def test_ddl_that_is_refused_halfway_leaves_nothing(engine):
    with pytest.raises(NotSupportedError), engine.begin() as connection:
        sa.Table("copy", sa.MetaData(), sa.Column("n", sa.Integer)).create(connection)
        Sale.__table__.drop(connection)
        connection.exec_driver_sql("ALTER TABLE copy RENAME TO sale")
    assert sa.inspect(engine).get_table_names() == ["customer", "sale"]


def test_a_setting_from_the_connect_event_applies(hall):
    engine = sa.create_engine(hall.url())
    sa.event.listen(engine, "connect", lambda db, _: db.cursor().execute("PRAGMA foreign_keys = ON").close())
    sa.event.listen(engine, "connect", lambda db, _: db.execute("PRAGMA journal_mode = WAL"))
    Base.metadata.create_all(engine)
    with pytest.raises(IntegrityError, match="FOREIGN KEY"), engine.begin() as connection:
        connection.execute(sa.insert(Sale).values(customer_id=1, price=1))
    engine.dispose()


@pytest.mark.parametrize("url", ["gossamer://", "gossamer://shop", "gossamer:///:memory:", "gossamer:///shop?mode=ro"])
def test_a_wrong_url_is_explained(url):
    with pytest.raises((ArgumentError, NotSupportedError), match=r"data directory|unknown option 'mode'"):
        sa.create_engine(url).connect()


def test_connect_args_add_to_the_options_of_the_url(hall):
    engine = sa.create_engine(hall.url(), connect_args={"node": {"name": "till"}})
    with engine.connect():
        status = json.loads(hall.command("status", "--json"))
    engine.dispose()
    assert status["name"] == "till"
    assert all(address.startswith("127.0.0.1:") for address in status["addresses"])


def test_an_engine_on_a_client_reflects_its_tables_with_a_class_as_views(hall, db):
    hall.client.table("products", Product)["tea"] = Product("Tea", 2)
    engine = sa.create_engine("gossamer://", creator=lambda: hall.connect(check_same_thread=False))
    inspector = sa.inspect(engine)
    assert (inspector.get_table_names(), inspector.get_view_names()) == ([], ["products"])
    products = sa.Table("products", sa.MetaData(), autoload_with=engine)
    with engine.connect() as connection:
        assert connection.execute(products.select().where(products.c.stock + 1 == 3)).all() == [("tea", "Tea", 2)]
    engine.dispose()


async def test_more_async_sessions_than_threads_take_turns(async_engine):
    async def visit():
        async with AsyncSession(async_engine) as session, session.begin():
            customer = await session.scalar(sa.select(Customer).with_for_update())
            await asyncio.sleep(0)
            customer.visits += 1
            session.add(Sale(customer_id=customer.id, price=1))

    async with AsyncSession(async_engine) as session:
        session.add(Customer(email="ann"))
        await session.commit()
        await asyncio.gather(*[visit() for _ in range(50)])
        assert await session.scalar(sa.select(Customer.visits)) == 50
        assert len([sale async for sale in await session.stream_scalars(sa.select(Sale))]) == 50


@pytest.mark.parametrize("steps", [1, 5, 30, 200])
async def test_cancelled_async_sessions_free_the_turn(async_engine, hall, steps):
    async def sign_up(email, ends):
        async with AsyncSession(async_engine) as session, session.begin():
            session.add(Customer(email=email))
            await session.flush()
            if not ends:
                await asyncio.Event().wait()

    tasks = [asyncio.create_task(sign_up(f"cancelled {n}", ends=False)) for n in range(3)]
    for _ in range(steps):
        await asyncio.sleep(0.001)
    for task in tasks:
        task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)
    await sign_up("ann", ends=True)
    async with async_engine.connect() as connection:
        assert (await connection.scalars(sa.select(Customer.email))).all() == ["ann"]


def test_dispose_frees_the_directory(hall):
    engine_of(hall).dispose()
    assert not (hall.folder / "control.sock").exists()
    with hall.running() as db:
        assert column(db, "SELECT count(*) FROM customer") == [0]


def test_ddl_as_text_is_part_of_the_transaction(hall):
    engine = sa.create_engine(hall.url())
    with engine.connect() as connection:
        connection.execute(sa.text("CREATE TABLE first (n)"))
        connection.exec_driver_sql("CREATE TABLE second (n)")
        connection.rollback()
        assert sa.inspect(connection).get_table_names() == []
    engine.dispose()
