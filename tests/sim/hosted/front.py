"""A FastAPI app under uvicorn that asks another machine with httpx, over TLS."""

import os
import ssl
import time

import httpx
import uvicorn
from fastapi import FastAPI, HTTPException

app = FastAPI()
client = httpx.AsyncClient(verify=ssl.create_default_context(cafile=os.environ["PEM"]), timeout=2, trust_env=False)
asked = 0


@app.get("/price")
async def price():
    try:
        return (await client.get("https://back/count")).json()
    except httpx.TransportError as error:
        raise HTTPException(502) from error


@app.get("/count")
def count():
    global asked
    time.sleep(0.1)
    asked += 1
    return asked


if os.environ.get("TLS"):
    uvicorn.run(app, host="0.0.0.0", port=443, ssl_certfile=os.environ["PEM"])
else:
    uvicorn.run(app, host="0.0.0.0", port=80)
