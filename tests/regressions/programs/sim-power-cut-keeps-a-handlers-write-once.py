"""The write of a durable message's handler takes effect once, also if the power fails during its commit."""

from gossamer.sim import World


def count_after_power_cut(seed):
    def listen(host):
        @host.node.on_message
        async def count(message):
            host.node.counter("n").increment()

    with World(seed=seed) as world:
        sender, receiver = world.spawn(2)
        world.run_for(5)
        listen(receiver)
        world.on_start.append(listen)
        world.start_in(sender, sender.node.send("n2", 1, durable=True))
        while not receiver.node.counter("n").value:
            world.run_for(0.0001)
        world.run_for(0.0001)
        receiver.crash("torn")
        receiver.restart()
        world.run_for(30)
        return receiver.node.counter("n").value


counts = [count_after_power_cut(seed) for seed in range(10)]
assert counts == [1] * 10, counts
