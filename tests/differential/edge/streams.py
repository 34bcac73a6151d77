"""The clients of streams.sh: one group burdens the proxy while another sends ordinary requests."""

import asyncio
import os
import re
import signal
import sys
import time
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack, suppress
from dataclasses import dataclass
from pathlib import Path

from websockets.asyncio.client import connect
from websockets.asyncio.server import serve

MEMORY_MIB_MAX = 256
# Less than the 20 s for which a stopping proxy waits for open connections.
PATIENCE_S = 15
HOLD_S = 4


@dataclass
class Proxy:
    host: str
    port: int
    pid_file: Path

    def workers(self) -> set[int]:
        pid = int(self.pid_file.read_text())
        return set(map(int, Path(f"/proc/{pid}/task/{pid}/children").read_text().split())) or {pid}

    def peak_mib(self) -> int:
        texts = (Path(f"/proc/{pid}/status").read_text() for pid in self.workers())
        return sum(int(kib) for text in texts for kib in re.findall(r"VmHWM:\s*(\d+)", text)) // 1024


async def get(reader: asyncio.StreamReader, writer: asyncio.StreamWriter, name: str) -> bytes:
    """Returns the head of the response."""
    writer.write(f"GET /h2c/{name} HTTP/1.1\r\nHost: web\r\n\r\n".encode())
    head = await reader.readuntil(b"\r\n\r\n")
    if not head.startswith(b"HTTP/1.1 200"):
        raise ConnectionError(head)
    return head.lower()


@dataclass
class Bystanders:
    """Clients that never retry."""

    proxy: Proxy
    answered: int = 0
    failed: int = 0
    slowest_s: float = 0
    is_done: bool = False

    async def run(self, keeps_alive: bool) -> None:
        connection = None
        while not self.is_done:
            began, is_reusable = time.monotonic(), False
            try:
                async with asyncio.timeout(PATIENCE_S):
                    connection = connection or await asyncio.open_connection(self.proxy.host, self.proxy.port)
                    head = await get(*connection, "short")
                    await connection[0].readuntil(b"ok")
                is_reusable = keeps_alive and b"connection: close" not in head
                self.answered += 1
            except (OSError, EOFError):
                self.failed += 1
            self.slowest_s = max(self.slowest_s, time.monotonic() - began)
            if connection and not is_reusable:
                connection[1].close()
                connection = None
            await asyncio.sleep(0.02)


async def hold(proxy: Proxy, held: AsyncExitStack, name: str, count: int) -> None:
    async def open_stream() -> None:
        reader, writer = await asyncio.open_connection(proxy.host, proxy.port)
        held.callback(writer.close)
        await get(reader, writer, name)

    for _ in range(count // 100):
        await asyncio.gather(*(open_stream() for _ in range(100)))


async def restart(proxy: Proxy, held: AsyncExitStack) -> None:
    for _ in range(20):
        await held.enter_async_context(connect(f"ws://{proxy.host}:{proxy.port}/", proxy=None))
    before = proxy.workers()
    os.kill(int(proxy.pid_file.read_text()), signal.SIGHUP)
    while True:
        await asyncio.sleep(0.1)
        with suppress(OSError, ValueError):
            if proxy.workers() - before:
                return


async def main(name: str, host: str, port: str, backend_port: str, pid_file: str) -> None:
    proxy = Proxy(host, int(port), Path(pid_file))
    cases: dict[str, Callable[[AsyncExitStack], Awaitable[None]]] = {
        "restart with 20 WebSockets": lambda held: restart(proxy, held),
        "100 paused streams": lambda held: hold(proxy, held, "large", 100),
        "1,000 streams": lambda held: hold(proxy, held, "slow", 1000),
    }
    async with serve(lambda socket: socket.wait_closed(), host, int(backend_port)):
        for title, burden in cases.items():
            others = Bystanders(proxy)
            async with asyncio.timeout(180), AsyncExitStack() as held:
                clients = asyncio.gather(*(others.run(keeps_alive) for keeps_alive in [False, True] * 4))
                await burden(held)
                await asyncio.sleep(HOLD_S)
                others.is_done = True
                await clients
                memory = proxy.peak_mib()
            counts = f"{others.answered} answered, {others.failed} failed"
            print(f"{name}, {title}: {counts}, slowest {others.slowest_s:.2f} s, peak {memory} MiB", flush=True)
            if name == "keelson" and (others.failed or not others.answered or memory > MEMORY_MIB_MAX):
                sys.exit(f"no request may fail, and the memory must stay within {MEMORY_MIB_MAX} MiB")


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
