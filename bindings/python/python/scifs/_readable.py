"""Waits for a descriptor in an asyncio task."""


async def until_readable(descriptor: int) -> None:
    """Return once the descriptor is readable. The caller must keep it open meanwhile."""
    # Most programs do not use asyncio, which is slow to import.
    import asyncio

    loop = asyncio.get_running_loop()
    readable = asyncio.Event()
    loop.add_reader(descriptor, readable.set)
    try:
        await readable.wait()
    finally:
        loop.remove_reader(descriptor)
