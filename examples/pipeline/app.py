"""A document pipeline: upload a text file, watch agents read its paragraphs, and approve the report.

gossamer run examples/pipeline/worker.py
uvicorn --app-dir examples/pipeline app:app --workers 2 --timeout-graceful-shutdown 3

Run each in its own terminal, after `pip install fastapi uvicorn`, and open http://127.0.0.1:8000. Stop either one
while a document is under way, and start it again: the page continues. The app has no login, so keep it on this machine.
"""

from collections.abc import AsyncIterator
from datetime import timedelta
from pathlib import Path
from typing import Annotated

from fastapi import Body, Depends, FastAPI, Header, HTTPException, Query, Request
from fastapi.responses import FileResponse, JSONResponse
from fastapi.sse import EventSourceResponse, ServerSentEvent

from gossamer import AlreadyAnswered, Client, KeyTaken, MeshError, NotAsked, TaskFailed, TaskHandle, UnknownTask

from worker import Report, document

FILE_BYTES_MAX = 1_000_000
ABOUT = "uploaded document"  # an app with logins stores the user here

app = FastAPI()
client = Client()  # it connects at its first use in each web worker, to the node on this machine


@app.exception_handler(MeshError)
async def mesh_error(request: Request, error: MeshError) -> JSONResponse:
    is_conflict = isinstance(error, AlreadyAnswered | NotAsked | KeyTaken | TaskFailed)
    code = 404 if isinstance(error, UnknownTask) else 409 if is_conflict else 503
    return JSONResponse({"detail": str(error)}, code)


async def find(id: str) -> TaskHandle[Report]:
    """Return the task of a document. This works on any web worker, and hides the mesh's other tasks."""
    task = client.task(id, returns=Report)
    await task.refresh()
    if task.about != ABOUT:
        raise HTTPException(404, "this task is not a document")
    return task


Document = Annotated[TaskHandle[Report], Depends(find)]


@app.get("/")
async def page() -> FileResponse:
    return FileResponse(Path(__file__).with_name("page.html"))


@app.post("/documents", status_code=202)
async def upload(
    request: Request,
    name: Annotated[str, Query(max_length=255)],
    idempotency_key: Annotated[str, Header(min_length=1, max_length=100)],
) -> dict[str, str]:
    """The body is the file. A request that is repeated with the same key gets the same task."""
    data = bytearray()
    async for part in request.stream():
        data += part
        if len(data) > FILE_BYTES_MAX:
            raise HTTPException(413, f"the file is too large; upload at most {FILE_BYTES_MAX:,} bytes")
    blob = await client.blobs.put(bytes(data), keep=timedelta(days=7))
    task = await client.submit(document, {"name": name, "blob": str(blob)}, key=idempotency_key, about=ABOUT)
    return {"id": task.id}


@app.get("/documents/{id}/events", response_class=EventSourceResponse)
async def events(task: Document, last_event_id: Annotated[int, Header(ge=0)] = 0) -> AsyncIterator[ServerSentEvent]:
    """A browser that reconnects sends the id of its last event, and gets the events after it."""
    async for event in task.events(after=last_event_id):
        yield ServerSentEvent(id=str(event.seq), data=event)
    yield ServerSentEvent(event="end", data=task.id)  # "failed" is not the last event of a task that was retried


@app.post("/documents/{id}/approval", status_code=204)
async def approve(task: Document, is_approved: Annotated[bool, Body(embed=True)]) -> None:
    await task.answer(is_approved, question="approval")


@app.get("/documents/{id}/report")
async def report(task: Document) -> Report:
    if not task.status.is_over:
        raise HTTPException(409, f"the document is {task.state}; ask again when its events have ended")
    return await task
