"""Measures what the web process costs while viewers watch the Overview."""

import asyncio
import json
import os
import time
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from dataclasses import dataclass
from http import HTTPStatus
from http.client import HTTPConnection
from urllib.parse import urlencode, urlsplit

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

TOPICS = ("overview", "history:auto all")
"""The Overview's subscriptions. The page gets its charts over the socket, and fetches nothing."""


@dataclass(frozen=True, slots=True, kw_only=True)
class MeteredWeb:
    """A web process whose connections to PostgreSQL and Redis pass through counting proxies."""

    origin: str
    process: psutil.Process
    postgresql: CountingProxy
    bank: CountingProxy
    redis: CountingProxy

    def totals(self) -> dict[str, float]:
        """Return the running totals, each under the name of its rate."""
        cpu = self.process.cpu_times()
        return {
            "queries_per_second": self.postgresql.requests,
            "bank_queries_per_second": self.bank.requests,
            "connections_per_second": self.postgresql.connections + self.bank.connections,
            "commands_per_second": self.redis.requests,
            "cpu_percent": 100 * (cpu.user + cpu.system),
        }


@contextmanager
def metered_web(servers: Servers) -> Iterator[MeteredWeb]:
    """Run a web process behind the proxies."""
    with (
        counting_proxy(os.environ["DATABASE_URL"], postgresql_messages, 5432) as postgresql,
        counting_proxy(os.environ["DATABASE_URL"], postgresql_messages, 5432) as bank,
        counting_proxy(os.environ["REDIS_URL"], redis_messages, 6379) as redis,
    ):
        environment = {"PGSSLMODE": "disable", "PGGSSENCMODE": "disable", "REDIS_URL": redis.url}
        server = bank.url.rpartition("/")[0]
        environment |= {
            "DATABASE_URL": postgresql.url,
            "BANK_A_URL": f"{server}/bank_a",
            "BANK_B_URL": f"{server}/bank_b",
        }
        with running_web(servers, environment) as origin:
            process = psutil.Process(servers.pid("web"))
            yield MeteredWeb(
                origin=origin, process=process, postgresql=postgresql, bank=bank, redis=redis
            )


def measure_cost(web: MeteredWeb, sessions: Sequence[str], *, seconds: float) -> Figures:
    """Open one socket for each session, and return the rates over about `seconds`.

    Raises:
        CaseFailed: A socket was rejected or closed.
    """
    try:
        return asyncio.run(_Audience(web).measure(sessions, seconds))
    except* (WebSocketException, OSError) as errors:
        raise CaseFailed(f"the viewers failed or timed out: {errors.exceptions[0]!r}") from errors


def measure_polling_cost(web: MeteredWeb, session: str, *, seconds: float) -> Figures:
    """Poll once a second, as a page without a socket does. Raises CaseFailed if a poll fails."""
    path = f"/feed.json?{urlencode({'topic': TOPICS}, doseq=True)}"
    totals = []
    with closing(HTTPConnection(urlsplit(web.origin).netloc, timeout=START_S)) as client:
        for _ in range(WARM_UP_S + round(seconds) + 2):
            totals.append(Totals(at=time.monotonic(), counts=web.totals()))
            client.request("GET", path, headers={"Cookie": f"sessionid={session}"})
            response = client.getresponse()
            if response.status != HTTPStatus.OK or not json.load(response)["frames"]:
                raise CaseFailed(f"a poll returned no frames, with status {response.status}")
            time.sleep(max(0.0, totals[-1].at + 1 - time.monotonic()))
    return totals[-1].rates_since(totals[WARM_UP_S])


class _Audience:
    """The viewers of one measurement."""

    def __init__(self, web: MeteredWeb) -> None:
        self._web = web
        self._frames = 0

    async def measure(self, sessions: Sequence[str], seconds: float) -> Figures:
        async with asyncio.timeout(START_S + seconds), asyncio.TaskGroup() as group:
            opened = asyncio.Barrier(len(sessions) + 1)
            viewers = [group.create_task(self._watch(each, opened)) for each in sessions]
            await opened.wait()
            await asyncio.sleep(WARM_UP_S)
            start = await self._totals(len(sessions))
            await asyncio.sleep(seconds)
            end = await self._totals(len(sessions))
            for viewer in viewers:
                viewer.cancel()
        return end.rates_since(start)

    async def _watch(self, session: str, opened: asyncio.Barrier) -> None:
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
                await socket.recv()
                self._frames += 1

    async def _totals(self, viewers: int) -> Totals:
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
