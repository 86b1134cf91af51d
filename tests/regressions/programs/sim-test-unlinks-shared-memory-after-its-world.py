"""The test reads a host's shared memory after the world has ended, and then removes it."""

from multiprocessing.shared_memory import SharedMemory

from gossamer.sim import World


def program():
    memory = SharedMemory(create=True, size=1)
    memory.buf[0] = 7
    created.append(memory)


created = []
with World(seed=1) as world:
    world.host("app", program)
    world.run_until(lambda: created, within=30)
attached = SharedMemory(created[0].name)
assert attached.buf[0] == 7
attached.close()
created[0].close()
created[0].unlink()
