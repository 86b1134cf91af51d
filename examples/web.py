"""A web app whose pages show the same live state, without a database or a broker between them.

python examples/web.py 8001    # 8002 and 8003 in two more terminals, here or on other machines with the same secret

Open http://localhost:8001 and the others side by side.
"""

import json
import os
import sys

from aiohttp import web

from gossamer import Node

PAGE = """<!doctype html><title>guests</title>
<form><input name=name placeholder="your name" autofocus> <button>I am here</button></form><pre></pre>
<script>
new EventSource("live").onmessage = event =>
  document.querySelector("pre").textContent = JSON.stringify(JSON.parse(event.data), null, 2)
document.forms[0].onsubmit = event => {
  event.preventDefault()
  fetch("guests", {method: "POST", body: new FormData(event.target)})
}
</script>"""

port = int(sys.argv[1]) if len(sys.argv) > 1 else 8001
node = Node(f"web-{port}", secret=os.environ.get("WEB_SECRET", "change-me: gossamer secret makes a good one"))


async def page(request: web.Request) -> web.Response:
    return web.Response(text=PAGE, content_type="text/html")


async def greet(request: web.Request) -> web.Response:
    name = str((await request.post()).get("name") or "somebody")
    node.counter("visits").increment()
    node.set("guests").add(name)
    node.map("last seen at")[name] = node.name
    return web.json_response(node.space().value)


async def live(request: web.Request) -> web.StreamResponse:
    """Send the shared state now, and again whenever any node changes it."""
    response = web.StreamResponse(headers={"Content-Type": "text/event-stream"})
    await response.prepare(request)
    shared = node.space()
    changes = shared.watch()
    await response.write(event(shared.value))
    async for _ in changes:
        await response.write(event(shared.value))
    return response


def event(value: object) -> bytes:
    return f"data: {json.dumps(value)}\n\n".encode()


app = web.Application()
app.add_routes([web.get("/", page), web.post("/guests", greet), web.get("/live", live)])
app.on_startup.append(lambda app: node.start())
app.on_shutdown.append(lambda app: node.stop())  # ends the watches, so that no open page delays the exit
# handler_cancellation: stop watching when a page is closed
web.run_app(app, host="localhost", port=port, handler_cancellation=True, print=lambda text: print(text, flush=True))
