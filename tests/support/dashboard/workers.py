"""Write worker heartbeats to Redis without running any workers."""

from typing import Any

from coordination import conf, registry
from coordination.workers.heartbeats.stores.backends import get_heartbeat_store
from coordination.workers.heartbeats.stores.protocol import HeartbeatStore
from coordination.workers.heartbeats.types import ProcessKind, ProcessStatus


def known() -> HeartbeatStore:
    """Return the heartbeat registry of the tests' node."""
    found = get_heartbeat_store()
    assert found is not None
    return found


def forget_workers() -> None:
    """Remove all heartbeats. Those of workers that other tests killed would stay for an hour."""
    settings = conf.current()
    if settings.transactions.mailbox is not None:
        keys = [f"concord:{{{settings.node}}}:{name}" for name in ("workers", "stopped")]
        registry.redis_store(settings.transactions.mailbox).call("DEL", *keys)


def tell(
    name: str, *queues: str, kind: ProcessKind = ProcessKind.WORKER, ago_s: float = 0, **rest: Any
) -> None:
    """Write a heartbeat that is `ago_s` seconds old."""
    slots = 2 if kind is ProcessKind.WORKER else 0
    report = ProcessStatus(
        kind=kind, host="app-1", pid=4711, up_ms=7_260_000, queues=queues, slots=slots, **rest
    )
    known().save(name, report)
    if ago_s:
        node = conf.current().node
        store, key = registry.redis_store("redis"), f"concord:{{{node}}}:workers"
        at, _, text = store.call("HGET", key, name).partition(b" ")
        store.call("HSET", key, name, f"{int(at) - ago_s * 1000:.0f} {text.decode()}")
