"""Measures what the web process costs while viewers watch the Overview."""

import asyncio
import json
import os
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass

import psutil
from websockets.asyncio.client import ClientConnection, connect
from websockets.exceptions import WebSocketException
from websockets.typing import Origin

from bench.dashboard.counting_proxy import (
    CountingProxy,
    counting_proxy,
    postgresql_messages,
    redis_messages,
)
from bench.dashboard.figures import Figures, Totals
from bench.dashboard.system import START_S, WARM_UP_S, running_web, sequenced_events
from bench.harness.chunks import CaseFailed
from config.servers import Servers

TOPICS = ("overview", "history:1h all")
"""The Overview's subscriptions. The page gets its charts over the socket, and fetches nothing."""


@dataclass(frozen=True, slots=True, kw_only=True)
class MeteredWeb:
    """A web process whose connections to PostgreSQL and Redis pass through counting proxies."""

    origin: str
    process: psutil.Process
    postgresql: CountingProxy
    redis: CountingProxy

    def totals(self) -> dict[str, float]:
        """Return the running totals, each under the name of its rate."""
        cpu = self.process.cpu_times()
        return {
            "queries_per_second": self.postgresql.requests,
            "connections_per_second": self.postgresql.connections,
            "commands_per_second": self.redis.requests,
            "cpu_percent": 100 * (cpu.user + cpu.system),
        }


@contextmanager
def metered_web(servers: Servers) -> Iterator[MeteredWeb]:
    """Run a web process behind the proxies."""
    with (
        counting_proxy(os.environ["DATABASE_URL"], postgresql_messages, 5432) as postgresql,
        counting_proxy(os.environ["REDIS_URL"], redis_messages, 6379) as redis,
    ):
        environment = {"PGSSLMODE": "disable", "PGGSSENCMODE": "disable", "REDIS_URL": redis.url}
        server = postgresql.url.rpartition("/")[0]
        environment |= {
            "DATABASE_URL": postgresql.url,
            "BANK_A_URL": f"{server}/bank_a",
            "BANK_B_URL": f"{server}/bank_b",
        }
        with running_web(servers, environment) as origin:
            process = psutil.Process(servers.pid("web"))
            yield MeteredWeb(origin=origin, process=process, postgresql=postgresql, redis=redis)


def measure_cost(web: MeteredWeb, sessions: Sequence[str], *, seconds: float) -> Figures:
    """Open one socket for each session, and return the rates over about `seconds`.

    Raises:
        CaseFailed: A socket was rejected or closed, or its updates stopped.
    """
    try:
        return asyncio.run(_Audience(web).measure(sessions, seconds))
    except* (WebSocketException, OSError) as errors:
        raise CaseFailed(f"the viewers failed or timed out: {errors.exceptions[0]!r}") from errors


class _Audience:
    """The viewers of one measurement."""

    def __init__(self, web: MeteredWeb) -> None:
        self._web = web
        self._frames = 0
        self._statistics_arrived = asyncio.Event()

    async def measure(self, sessions: Sequence[str], seconds: float) -> Figures:
        async with asyncio.timeout(START_S + seconds), asyncio.TaskGroup() as group:
            opened = asyncio.Barrier(len(sessions) + 1)
            viewers = [
                group.create_task(self._watch(session, opened, is_first=number == 0))
                for number, session in enumerate(sessions)
            ]
            await opened.wait()
            await asyncio.sleep(WARM_UP_S)
            start = await self._totals_after_poll(len(sessions))
            await asyncio.sleep(seconds)
            end = await self._totals_after_poll(len(sessions))
            for viewer in viewers:
                viewer.cancel()
        return end.rates_since(start)

    async def _watch(self, session: str, opened: asyncio.Barrier, *, is_first: bool) -> None:
        origin = self._web.origin
        async with connect(
            f"{origin.replace('http', 'ws', 1)}/ws/feed?language=en",
            origin=Origin(origin),
            additional_headers={"Cookie": f"sessionid={session}"},
            proxy=None,
            open_timeout=None,
            ping_interval=None,
            max_queue=None,
        ) as socket:
            await _subscribe(socket)
            await opened.wait()
            while True:
                text = await socket.recv()
                self._frames += 1
                # Parsing every viewer's frames would take CPU from the server.
                if is_first and "rates" in json.loads(text).get("agg", {}):
                    self._statistics_arrived.set()

    async def _totals_after_poll(self, viewers: int) -> Totals:
        """Read the totals when new statistics arrive, so that only whole polls are counted."""
        self._statistics_arrived.clear()
        await self._statistics_arrived.wait()
        counts = self._web.totals() | {"frames_per_second": self._frames / viewers}
        at = time.monotonic()
        events = await asyncio.to_thread(sequenced_events)
        return Totals(at=at, counts=counts | {"events_per_second": events})


async def _subscribe(socket: ClientConnection) -> None:
    """Wait for the server's greeting, subscribe to the Overview's topics and await their data."""
    await socket.recv()
    for topic in TOPICS:
        await socket.send(json.dumps({"t": "sub", "topic": topic}))
    pending = set(TOPICS)
    while pending:
        frame = json.loads(await socket.recv())
        if frame["t"] == "err":
            raise WebSocketException(f"{frame['topic']}: {frame['message']}")
        pending.discard(frame.get("topic"))
