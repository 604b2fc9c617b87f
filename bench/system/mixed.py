"""Measures one client's mixed load at full speed, and what it costs the rest of the system."""

from collections.abc import Mapping
from dataclasses import dataclass

from bench.dashboard.figures import Figures, percentile
from bench.system import readings
from bench.system.client import ClientResult, run_client
from bench.system.load import MIX
from config.servers import Servers

PROCESSES = ("observer", "sweeper", "web", "postgresql", "redis")


@dataclass(frozen=True, slots=True, kw_only=True)
class MixedResult:
    """The readings of one run. The costs include the observer's work after the client's end."""

    client: ClientResult
    lags_s: list[float]
    cpu_s: Mapping[str, float]
    stored_bytes: Mapping[str, int]

    def by_kind(self) -> dict[str, Figures]:
        """Return the throughput and latency of each kind of operation, and of all together."""
        durations = self.client.durations
        everything = [duration for each in durations.values() for duration in each]
        return {
            kind: {"per_second": len(each) / self.client.seconds, **_percentiles_ms(each)}
            for kind, each in {**durations, "all": everything}.items()
        }

    def lag(self) -> Figures:
        """Return the observer's lag."""
        return {**_percentiles_ms(self.lags_s), "probes": len(self.lags_s)}

    def cpu_us(self) -> Figures:
        """Return each process's CPU time per operation."""
        seconds = {"client": self.client.cpu_s, **self.cpu_s}
        return {name: each * 1e6 / self.client.operations for name, each in seconds.items()}

    def bytes(self) -> Figures:
        """Return each server's growth per operation."""
        return {name: each / self.client.operations for name, each in self.stored_bytes.items()}


def _percentiles_ms(seconds: list[float]) -> Figures:
    milliseconds = [each * 1e3 for each in seconds]
    return {f"p{rank}_ms": percentile(milliseconds, rank) for rank in (50, 99)}


def measure_mixed(servers: Servers, store: str, *, seconds: float) -> MixedResult:
    """Run the mix on `store`, and wait until the observer has caught up."""
    lags_s: list[float] = []

    def probe() -> None:
        lags_s.append(readings.observer_lag_s(store, len(lags_s)))

    readings.observer_lag_s(store, 0)
    stored, cpu = _stored_bytes(), _cpu_s(servers)
    client = run_client([store, *MIX, f"--seconds={seconds}"], meanwhile=probe)
    probe()
    cpu = {name: now - cpu[name] for name, now in _cpu_s(servers).items()}
    stored = {name: now - stored[name] for name, now in _stored_bytes().items()}
    return MixedResult(client=client, lags_s=lags_s, cpu_s=cpu, stored_bytes=stored)


def _cpu_s(servers: Servers) -> dict[str, float]:
    pids = servers.pids()
    return {name: readings.cpu_s(pids[name]) for name in PROCESSES if name in pids}


def _stored_bytes() -> dict[str, int]:
    return {"postgresql": readings.vacuumed_bytes(), "redis": readings.redis_bytes()}
