"""One mailbox stays full, and its server asks for another try in an hour. A job reports that item at
once. Its durable message becomes a dead letter, and those behind it are handled."""

import logging

from gossamer import Agent, HandlerFailed, Message, RetryAfter
from gossamer.sim import World

logging.disable(logging.CRITICAL)
agent = Agent("mailer")
sent = []


@agent.capability("mail", idempotent=True)
async def mail(to: str) -> None:
    if to == "bob":
        raise RetryAfter(3600)
    sent.append(to)


with World(seed=1) as world:
    desk, mailer = world.spawn(2)
    mailer.node.add(agent)

    @mailer.node.on_message
    async def receive(message: Message[str]) -> None:
        await mail(message.body)

    world.run_for(5)
    for to in ("ann", "bob", "eve"):
        world.run(desk.node.send(mailer.name, to, durable=True))
    world.run_for(10)
    assert sent == ["ann", "eve"] and len(desk.node.dead_letters()) == 1, f"only {sent} got their mail"

    job = world.start_in(desk, desk.node.call_each("mail", ["ann", "bob"], timeout=None, return_exceptions=True))
    world.run_for(2)
    assert job.done() and isinstance(job.result()[1], HandlerFailed), "the job still waits"
