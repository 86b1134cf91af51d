"""``examples/users``: its guide runs as printed, and no user can see, call or exhaust what belongs to another."""

import asyncio
import json
import re
import tomllib
import uuid
from contextlib import AsyncExitStack, ExitStack
from dataclasses import replace
from unittest.mock import patch

import pytest

pytest.importorskip("a2a", reason="needs gossamer[a2a]")
pytest.importorskip("mcp", reason="needs gossamer[mcp]")

import aiohttp

from examples.users import worker
from gossamer import Node
from gossamer.a2a import A2AGateway, Caller, Limits, Outbound
from gossamer.mcp import MCPGateway
from gossamer.mesh.base.waits import wait_until
from gossamer.mesh.extensions.tasks.scheduling.slots import AT_ONCE
from gossamer.mesh.integrations.a2a.push_targets import PushTargets
from tests.lan.lan import eventually, free_ports
from tests.test_docs import ROOT, Reader, blocks

EXAMPLE = ROOT / "examples/users"
GUIDE = "docs/guides/many-users.md"
LIMITS = Limits(**tomllib.loads((EXAMPLE / "front.toml").read_text())["gateway"])
NO_RATE_LIMIT = replace(LIMITS, burst=10**6)
ASKING = "TASK_STATE_INPUT_REQUIRED"
REFUSAL = "your quota of drafts (1 at a time) is in use; try later"


def message(part, **fields):
    return {"messageId": uuid.uuid4().hex, "role": "ROLE_USER", "parts": [part], **fields}


class User:
    """Sends JSON-RPC with one token. ``urls`` has the gateway of each protocol."""

    def __init__(self, http, urls, token):
        self.http = http
        self.urls = urls
        self.headers = {
            "Authorization": f"Bearer {token}",
            "A2A-Version": "1.0",
            "Accept": "application/json, text/event-stream",
            "Mcp-Session-Id": "the-same-for-all",
        }

    def post(self, protocol, method, **params):
        body = {"jsonrpc": "2.0", "method": method, "params": params}
        if not method.startswith("notifications/"):
            body["id"] = 1
        return self.http.post(self.urls[protocol], json=body, headers=self.headers)

    async def rpc(self, protocol, method, **params):
        async with self.post(protocol, method, **params) as response:
            text = await response.text()
        events = re.findall(r"^data: (.*)", text, re.M)
        return json.loads(events[-1] if events else text)

    async def get(self, path):
        async with self.http.get(self.urls["a2a"] + path, headers=self.headers) as response:
            return response.status, await response.json()

    async def send(self, skill, arguments, configuration=None, **fields):
        sent = message({"data": arguments}, metadata={"skill": skill}, **fields)
        return await self.rpc("a2a", "SendMessage", message=sent, configuration=configuration or {})

    async def report(self, topic, configuration=None, **fields):
        return (await self.send("report", {"topic": topic}, configuration, **fields))["result"]["task"]

    async def tool(self, tool, **arguments):
        return json.dumps(await self.rpc("mcp", "tools/call", name=tool, arguments=arguments))

    async def task_ids(self, **params):
        listed = await self.rpc("a2a", "ListTasks", **params)
        return [task["id"] for task in listed["result"].get("tasks", [])]

    async def is_served(self):
        task = await self.report("milk")
        return "published" in await self.tool("answer_task", task=task["id"], answer=True)


class Service:
    """The example on one node. A draft on the topic "long" lasts until ``finish`` is set."""

    def __init__(self, node, cleanup):
        self.node = node
        self.cleanup = cleanup
        self.long_drafts = 0
        self.finish = asyncio.Event()

    async def write(self, ctx, topic, pages):
        if topic == "long":
            self.long_drafts += 1
            await self.finish.wait()
        return f"All about {topic}"

    async def add_user(self, name, drafts=1):
        await self.node.call("add-user", {"name": name, "drafts": drafts}, agent="accounts")
        await wait_until(lambda: any(agent.ready for agent in self.node.namespace(name).agents()), 0.01)

    async def connect(self, *namespaces, limits=NO_RATE_LIMIT):
        """Return a user for each namespace. All have the same name, so that only the namespace separates them."""
        tokens = {uuid.uuid4().hex: Caller("user", namespace) for namespace in namespaces}
        urls = {}
        for protocol, kind in (("a2a", A2AGateway), ("mcp", MCPGateway)):
            gateway = kind(self.node, tokens=tokens, limits=limits, outbound=Outbound(["127.0.0.1"]))
            urls[protocol] = (await self.cleanup.enter_async_context(gateway)).url
        http = await self.cleanup.enter_async_context(aiohttp.ClientSession())
        return [User(http, urls, token) for token in tokens]


@pytest.fixture
async def service(monkeypatch):
    async with Node("one", listen="127.0.0.1:0", discovery=False) as node, AsyncExitStack() as cleanup:
        service = Service(node, cleanup)
        monkeypatch.setattr(worker, "write", service.write)
        node.add(worker.accounts)
        await wait_until(lambda: any(agent.ready for agent in node.agents()), 0.01)
        await service.add_user("ada")
        await service.add_user("bob")
        yield service
        service.finish.set()


async def test_a_user_is_offered_only_their_own_agent(service):
    ada, *others = await service.connect("ada", "not-added", "default")
    for user in (ada, *others):
        offered = {"report", "latest"} if user is ada else set()
        _, card = await user.get("/.well-known/agent-card.json")
        extended = (await user.rpc("a2a", "GetExtendedAgentCard"))["result"]
        tools = (await user.rpc("mcp", "tools/list"))["result"]["tools"]
        assert {skill["id"] for skill in card["skills"]} == offered
        assert {skill["id"] for skill in extended.get("skills", [])} == offered
        assert {tool["name"] for tool in tools} - {"answer_task"} == offered
        assert (await user.get("/agents/accounts/"))[0] == 404
        assert "error" in await user.send("add-user", {"name": "ada", "drafts": 9})
        assert "no agent offers" in await user.tool("add-user", name="ada", drafts=9)
    for user in others:
        assert "error" in await user.send("report", {"topic": "tea"})
        assert "no agent offers" in await user.tool("latest")
    await service.add_user("ada")
    assert service.node.namespace("ada").quota("drafts").limit == 1


async def test_the_task_of_another_user_looks_like_one_that_does_not_exist(service):
    ada, bob = await service.connect("ada", "bob")
    task = await ada.report("tea")

    async def replies(id):
        answer = message({"text": "no"}, taskId=id, contextId=task["contextId"])
        pause = {**answer, "metadata": {"urn:gossamer:task-control:1": {"do": "pause"}}}
        form = json.dumps({"task": id, "question": "Publish this?", "after": 0, "number": 1})
        found = [
            await bob.rpc("a2a", "GetTask", id=id),
            await bob.rpc("a2a", "CancelTask", id=id),
            await bob.rpc("a2a", "SubscribeToTask", id=id),
            await bob.rpc("a2a", "SendMessage", message=answer),
            await bob.rpc("a2a", "SendMessage", message=pause),
            await bob.rpc("a2a", "SendStreamingMessage", message=answer),
            await bob.rpc("a2a", "CreateTaskPushNotificationConfig", taskId=id, url=bob.urls["a2a"]),
            await bob.rpc("a2a", "ListTaskPushNotificationConfigs", taskId=id),
            await bob.rpc("a2a", "GetTaskPushNotificationConfig", taskId=id, id=id),
            await bob.rpc("a2a", "DeleteTaskPushNotificationConfig", taskId=id, id=id),
            await bob.get(f"/tasks/{id}"),
            await bob.get(f"/ada/tasks/{id}"),  # A2A's own field "tenant" selects no namespace
            await bob.tool("answer_task", task=id, answer=False),
            await bob.tool("answer_task", task=id, answer=None, wait=True),
            await bob.rpc("mcp", "tools/call", name="report", requestState=form),
        ]
        return [str(reply).replace(id, "THE-ID") for reply in found]

    unknown = await replies(task["id"][::-1])
    assert all("there is no task" in reply for reply in unknown)
    assert await replies(task["id"]) == unknown
    assert await bob.task_ids() == await bob.task_ids(contextId=task["contextId"]) == []
    assert "published" in await ada.tool("answer_task", task=task["id"], answer=True)


async def test_equal_message_and_context_ids_give_each_user_their_own_task(service):
    ada, bob = await service.connect("ada", "bob")
    first, other, again = [await user.report("tea", messageId="1", contextId="1") for user in (ada, bob, ada)]
    assert first["id"] == again["id"] != other["id"]
    assert await ada.task_ids(contextId="1") == [first["id"]]
    assert await bob.task_ids(contextId="1") == [other["id"]]


async def test_equal_session_and_request_ids_do_not_cancel_the_call_of_another_user(service):
    ada, bob = await service.connect("ada", "bob")
    calls = [asyncio.create_task(user.tool("report", topic="long")) for user in (ada, bob)]
    await wait_until(lambda: service.long_drafts == 2, 0.01)
    async with bob.post("mcp", "notifications/cancelled", requestId=1):
        assert "Request cancelled" in await calls[1]
    service.finish.set()
    assert "Publish this?" in await calls[0]


async def test_state_and_blobs_stay_with_their_user(service):
    ada, bob = await service.connect("ada", "bob")
    assert await ada.is_served()
    for user in (ada, bob):
        assert ("milk" in await user.tool("latest")) == (user is ada)
        assert ("milk" in str(await user.send("latest", {}, contextId="1"))) == (user is ada)
    assert "milk" not in await bob.tool("latest", user="ada", namespace="ada")

    blob = str(await service.node.namespace("ada").blobs.put(b"milk"))
    assert f"All about {blob}" in await bob.tool("report", topic=blob)
    for method in ("resources/list", "resources/read", "prompts/list"):
        assert (await bob.rpc("mcp", method, uri=blob))["error"]["message"].startswith("Method not found")


async def test_a_full_quota_refuses_only_its_user(service):
    ada, bob = await service.connect("ada", "bob")
    running = asyncio.create_task(ada.report("long"))
    await wait_until(lambda: service.long_drafts, 0.01)
    status = (await ada.report("tea"))["status"]
    assert status["state"] == "TASK_STATE_FAILED"
    assert REFUSAL in str(status)
    assert REFUSAL in await ada.tool("report", topic="tea")
    assert await bob.is_served()
    service.finish.set()
    await running
    assert await ada.is_served()


async def test_paused_tasks_use_no_slot_and_no_quota(service):
    ada, bob = await service.connect("ada", "bob")
    for _ in range(AT_ONCE + 1):
        assert (await ada.report("tea"))["status"]["state"] == ASKING
    assert await bob.is_served()


async def test_full_slots_and_a_full_queue_stop_only_their_user(service, monkeypatch):
    ada, bob = await service.connect("ada", "bob")
    await service.add_user("ada", drafts=1000)
    for _ in range(AT_ONCE + 5):
        await ada.report("long", {"returnImmediately": True})
    await wait_until(lambda: service.long_drafts == AT_ONCE, 0.01)
    monkeypatch.setattr("gossamer.mesh.extensions.tasks.scheduling.pending_count.PENDING_MAX", 3)
    assert "error" in await ada.send("report", {"topic": "long"}, {"returnImmediately": True})
    assert await bob.is_served()


@pytest.mark.parametrize(("protocol", "method"), [("a2a", "ListTasks"), ("mcp", "tools/list")])
async def test_too_many_requests_stop_only_their_user(service, protocol, method):
    ada, bob = await service.connect("ada", "bob", limits=replace(LIMITS, requests_per_s=1e-6))
    for number in range(2 * LIMITS.burst):
        async with ada.post(protocol, method) as response:
            await response.read()
            assert response.status == (200 if number < LIMITS.burst else 429)
    assert await bob.is_served()


async def test_too_many_streams_stop_only_their_user(service):
    ada, bob = await service.connect("ada", "bob")
    task = await ada.report("long", {"returnImmediately": True})
    async with AsyncExitStack() as streams:
        for number in range(2 * LIMITS.open_max):
            response = await streams.enter_async_context(ada.post("a2a", "SubscribeToTask", id=task["id"]))
            assert response.status == (200 if number < LIMITS.open_max else 429)
        assert await bob.is_served()


async def test_each_user_has_their_own_limit_of_webhooks(service, monkeypatch):
    monkeypatch.setattr("gossamer.mesh.integrations.a2a.push_targets.TASKS_MAX", 2)
    for user in await service.connect("ada", "bob"):
        hook = {"url": user.urls["a2a"]}
        await user.report("tea", {"taskPushNotificationConfig": hook})
        second, third = [(await user.report("tea"))["id"] for _ in range(2)]
        assert "result" in await user.rpc("a2a", "CreateTaskPushNotificationConfig", taskId=second, **hook)
        assert "limit of 2" in str(await user.rpc("a2a", "CreateTaskPushNotificationConfig", taskId=third, **hook))
        await user.rpc("a2a", "DeleteTaskPushNotificationConfig", taskId=second, id=second)
        assert "result" in await user.rpc("a2a", "CreateTaskPushNotificationConfig", taskId=third, **hook)


async def test_a_new_webhook_does_not_read_those_of_other_tasks(service, monkeypatch):
    """That work blocks the gateway, and would grow with the webhooks of any one user."""
    monkeypatch.setattr("gossamer.mesh.integrations.a2a.push.POLL_S", 3600)
    ada, bob = await service.connect("ada", "bob")
    hook = {"url": ada.urls["a2a"]}
    old = await ada.report("tea")
    await ada.rpc("a2a", "CreateTaskPushNotificationConfig", taskId=old["id"], **hook)
    new = await bob.report("tea")
    with patch.object(PushTargets, "names", autospec=True, side_effect=PushTargets.names) as names:
        await bob.rpc("a2a", "CreateTaskPushNotificationConfig", taskId=new["id"], **hook)
    assert {call.args[1] for call in names.call_args_list} == {new["id"]}


def test_the_guide_quotes_the_example():
    (code,) = (text for kind, text in blocks(GUIDE) if kind == "python")
    assert code in (EXAMPLE / "worker.py").read_text()


@pytest.mark.slow
@pytest.mark.posix
@pytest.mark.timeout(600)
def test_the_guide_runs_as_typed_and_in_order(tmp_path):
    a2a_port, mcp_port = free_ports(2)

    def with_free_ports(text):
        return text.replace(":8080", f":{a2a_port}").replace(":8090", f":{mcp_port}")

    def wait_for_agent(namespace, node):
        """A person takes longer to type the next command than a worker to announce its agent."""
        listed = f"gossamer agents --namespace {namespace} --data front | grep -w {node}"
        eventually(lambda: reader.succeeds(listed), within_s=120)

    for name in ("all_agents.py", "client.py", "front.toml", "worker.py"):
        (tmp_path / name).write_text(with_free_ports((EXAMPLE / name).read_text()))
    console = with_free_ports("".join(text for kind, text in blocks(GUIDE) if kind == "console"))
    with ExitStack() as cleanup:
        reader = Reader(tmp_path, cleanup)
        for entry in re.split(r"^\$ ", console, flags=re.M)[1:]:
            command, *expected = entry.strip().split("\n")
            if "[exit 1]" in expected:
                command += '; echo "[exit $?]"'
            reader.type(command, *expected)
            if added := re.search(r"add-user name=(\w+)", command):
                wait_for_agent(added[1], "one")
            elif "worker.py one" in command:
                wait_for_agent("default", "one")
            elif "worker.py two" in command:
                wait_for_agent("ada", "two")
        for process in reader.running:  # the guide has stopped all that it started
            process.communicate()
