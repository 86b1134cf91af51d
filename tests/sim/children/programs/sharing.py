"""Queues, locks, shared memory and a manager."""

import multiprocessing
from multiprocessing.shared_memory import SharedMemory


def work(jobs, results, total, seen, name):
    memory = SharedMemory(name)
    for job in iter(jobs.get, None):
        with total.get_lock():
            total.value += job
        seen[job] = True
        memory.buf[job] = job
        results.put(bytes(job * 40_000))
    memory.close()


if __name__ == "__main__":
    context = multiprocessing.get_context("spawn")
    memory = SharedMemory(create=True, size=5)
    with context.Manager() as manager:
        jobs, results, total, seen = context.Queue(), context.Queue(), context.Value("i"), manager.dict()
        workers = [context.Process(target=work, args=(jobs, results, total, seen, memory.name)) for _ in range(2)]
        for worker in workers:
            worker.start()
        for job in (1, 2, 3, 4, None, None):
            jobs.put(job)
        print(sorted(len(results.get()) for _ in range(4)))
        for worker in workers:
            worker.join()
        print([worker.exitcode for worker in workers], total.value, sorted(seen.keys()), bytes(memory.buf[:5]))
    memory.close()
    memory.unlink()
