"""The cost of a restart of a simulated web app, each of which loads the app's code anew."""

import importlib.util
import tempfile
import time
from contextlib import chdir
from pathlib import Path

from bench.table import Line
from gossamer.sim import World

RESTARTS = 15
APP = """
from fastapi import FastAPI
from pydantic import BaseModel
from sqlalchemy import create_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column

class Base(DeclarativeBase):
    pass

class Order(Base):
    __tablename__ = "orders"
    id: Mapped[int] = mapped_column(primary_key=True)
    item: Mapped[str]

class NewOrder(BaseModel):
    item: str

engine = create_engine("sqlite:///shop.db")
Base.metadata.create_all(engine)
app = FastAPI()

@app.post("/orders")
def order(new: NewOrder) -> None:
    with Session(engine) as session, session.begin():
        session.add(Order(item=new.item))
"""


def restarts() -> list[Line]:
    """CPU seconds from a kill until uvicorn listens again. The first start, which loads the libraries, is left out."""
    if not all(map(importlib.util.find_spec, ("fastapi", "sqlalchemy", "uvicorn"))):
        return []
    seconds = []
    with tempfile.TemporaryDirectory() as project, chdir(project):
        Path("shop.py").write_text(APP)
        with World() as world:
            host = world.host("web", "uvicorn", args=["shop:app", "--log-level=warning"])
            world.run_for(1)
            for _ in range(RESTARTS):
                began = time.process_time()
                host.kill()
                host.restart()
                world.run_for(1)
                seconds.append(time.process_time() - began)
    return [Line("a restart of FastAPI with SQLAlchemy", seconds, "s", at_most=0.1)]
