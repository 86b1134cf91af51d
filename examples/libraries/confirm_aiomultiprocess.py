"""Without the simulator: once its manager process is killed, a pool of aiomultiprocess hangs without an error."""

import asyncio
import multiprocessing

from aiomultiprocess import Pool


async def main() -> None:
    async with Pool(2, maxtasksperchild=10) as pool:
        await pool.map(asyncio.sleep, [0.2] * 4)
        (manager,) = (child for child in multiprocessing.active_children() if "Manager" in child.name)
        manager.kill()
        for batch in range(20):
            try:
                await asyncio.wait_for(pool.map(asyncio.sleep, [0.2] * 4), 10)
            except TimeoutError:
                print(f"batch {batch} has no result after 10 s")
                if batch > 6:
                    break


if __name__ == "__main__":
    asyncio.run(main())
