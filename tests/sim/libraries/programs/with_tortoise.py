"""FastAPI with Tortoise ORM, for the command of uvicorn."""

from contextlib import asynccontextmanager

from fastapi import FastAPI
from tortoise import fields, models
from tortoise.contrib.fastapi import RegisterTortoise


class Order(models.Model):
    cents = fields.IntField()


@asynccontextmanager
async def lifespan(app):
    async with RegisterTortoise(app, db_url="sqlite://shop.db", modules={"shop": [__name__]}, generate_schemas=True):
        yield


app = FastAPI(lifespan=lifespan)


@app.post("/double/{number}")
async def double(number: int):
    order = await Order.create(cents=2 * number)
    return (await Order.get(id=order.id)).cents
