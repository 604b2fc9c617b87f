"""Measures Concord's lock on each store beside only its peer and its floor."""

from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from dataclasses import replace

from bench.harness.agents import Agent
from bench.harness.machine_info import describe_machine
from bench.harness.measurement import measure_pairings
from bench.harness.ratio_table import Pairing, RatioTable
from bench.harness.report import Report
from bench.locks import case_names as names
from bench.locks.contention_stats import Contest
from bench.locks.groups import groups
from bench.servers import bench_servers

NOTES = """
The cases are those of the part `locks`. The floors have a lease and a fencing token, serve waiters
in order and record each change. Around a transaction, the floor also checks and pins its lease
before the commit. With guard_commits=False, Concord skips that check.
"""
PACKAGES = ("redis", "hiredis", "kazoo", "django-pglock", "Django", "psycopg")
POSTGRESQL = Pairing(
    label="PostgreSQL", case=names.CONCORD_POSTGRESQL, peer=names.PGLOCK, floor=names.LEASE_ROW
)
STORES = (
    POSTGRESQL,
    Pairing(label="Redis", case=names.CONCORD, peer=names.REDIS_PY, floor=names.LEASE_SCRIPTS),
    Pairing(label="ZooKeeper", case=names.CONCORD_ZOOKEEPER, peer=names.KAZOO),
)
_AROUND = replace(POSTGRESQL, label="PostgreSQL, around a transaction")
AROUND_TRANSACTION = (_AROUND, replace(_AROUND, label="the same", peer=names.UNGUARDED, floor=None))


def measure_ratios(report: Report, *, seconds: float, broker: str) -> None:
    """Measure three workloads, each for a third of `seconds`. `broker` is not used."""
    with bench_servers(broker, optional=("zookeeper",)):
        report.begin(NOTES, describe_machine(PACKAGES))
        table = RatioTable("locks")
        add_lock_rows(table, STORES, seconds / 3, report.failures)
        with Agent("bench.locks.around_transaction") as agent:
            measure_pairings(table, AROUND_TRANSACTION, [agent], seconds / 3, report.failures)
        report.add(table)


def add_lock_rows(
    table: RatioTable,
    stores: Sequence[Pairing],
    seconds: float,
    failures: list[str],
    environment: Mapping[str, str] | None = None,
) -> None:
    """Add a free and a contended lock on each of the stores, measured for `seconds` each."""
    free = [replace(store, label=f"{store.label}, free lock") for store in stores]
    contended = [
        replace(store, label=f"{store.label}, contended lock", is_rate=True) for store in stores
    ]
    wanted = {name for store in stores for name in store.names}
    with ExitStack() as stack:
        agents = [
            stack.enter_context(Agent("bench.locks.uncontended", group, environment=environment))
            for group, implementations in groups().items()
            if any(implementation.name in wanted for implementation in implementations)
        ]
        measure_pairings(table, free, agents, seconds, failures)
    with Agent("bench.locks.contended", chunk=Contest, environment=environment) as agent:
        # Every chunk forks new processes, so only the servers need to warm up.
        measure_pairings(table, contended, [agent], seconds, failures, warm_up=1)
