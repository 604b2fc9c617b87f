"""Collects the results of the server checks, and caches this process's latest health status."""

import threading
from collections.abc import Mapping, Sequence
from typing import Final

from coordination import conf, runtime
from coordination.connections import visits
from coordination.health import assessment
from coordination.health.causes import KEY_CHECK_ID, Cause
from coordination.health.core.blockers import SessionBlocker
from coordination.health.facts import (
    HealthFacts,
    ProjectNeeds,
    RecentCommits,
    ServerOutage,
    ServerUse,
    WaitingTasks,
)
from coordination.health.findings import RawProblem
from coordination.health.probes.background_probe import HUNG_S, BackgroundProbe
from coordination.health.probes.celery_inspection import CeleryInspection
from coordination.health.probes.commit_inspection import CommitInspection
from coordination.health.probes.database_inspection import DatabaseInspection, PostgreSQLInspection
from coordination.health.probes.inspections import DEADLINE_MS, Inspection, ServerCheck
from coordination.health.probes.visiting_probe import VisitingProbe
from coordination.health.reachability import ProbeHistory
from coordination.health.server_checks import configured_checks
from coordination.health.types import Health
from coordination.runtime import clock
from coordination.transactions.core.live_commit import LiveCommit
from coordination.transactions.recovery.lanes import Lanes
from coordination.workers.heartbeats import key_fingerprints
from coordination.workers.heartbeats.stores.backends import sends_heartbeats
from coordination.workers.supervisor import project
from coordination.workers.supervisor.roles import CHECK_IDS, needed_roles, on_demand_roles

CACHE_S: Final = 1.0
WARM_S: Final = 8.0
"""If health was last assessed within this time, a new read waits only briefly for server checks.

It waits `WARM_WAIT_S`, and uses the previous result of any server whose check takes longer.
"""
WARM_WAIT_S: Final = 0.1
INSPECTION_WAIT_S: Final = 0.5
"""How long a read waits for inspections that belong to no server, unless it is `fresh`."""
COLD_WAIT_S: Final = DEADLINE_MS / 1000 + 1


class HealthMonitor:
    """Assesses the system's health on demand.

    Its background threads and connections close soon after the last call to `read()`.
    """

    def __init__(self) -> None:
        self._needs = _read_needs()
        lanes = Lanes()
        self._probes = [_make_probe(check, lanes) for check in configured_checks()]
        self._mutex = runtime.mutex()
        self._recent: assessment.Sightings = {}
        self._health: Health | None = None
        self._assessed_at = float("-inf")

    def read(self, *, fresh: bool) -> Health:
        """Return the system's health status and problems, cached for `CACHE_S`.

        With `fresh`, skip the cache and wait until every server check has a result.
        """
        with self._mutex:
            age_s = clock.monotonic() - self._assessed_at
            if fresh or self._health is None or age_s >= CACHE_S:
                wait_s = WARM_WAIT_S if age_s < WARM_S else COLD_WAIT_S
                facts = self._gather(HUNG_S + 1 if fresh else wait_s, fresh=fresh)
                self._health = assessment.assess(facts, self._recent)
                self._recent = assessment.remember(self._recent, self._health, facts.now_ms)
                self._assessed_at = clock.monotonic()
            return self._health

    def unfinished_commits(self) -> Sequence[LiveCommit]:
        """Return the commits of blocks that the latest inspection found prepared."""
        inspections = (probe.inspection for probe in self._probes)
        return next(
            (each.commits for each in inspections if isinstance(each, CommitInspection)), ()
        )

    def blocking_sessions(self) -> Mapping[str, Sequence[SessionBlocker]]:
        """Return the sessions that kept others waiting at each database's latest inspection."""
        return {
            probe.inspection.alias: probe.inspection.current_blockers
            for probe in self._probes
            if isinstance(probe.inspection, PostgreSQLInspection)
        }

    def has_celery_rows(self) -> bool:
        """Return whether the latest inspection of any database found rows of CELERY_OUTBOX."""
        inspections = (probe.inspection for probe in self._probes)
        return any(isinstance(each, CeleryInspection) and each.has_rows for each in inspections)

    def close(self) -> list[threading.Thread]:
        """Tell the threads that check servers to exit, and return those that are still running."""
        return [thread for probe in self._probes if (thread := probe.close()) is not None]

    def _gather(self, wait_s: float, *, fresh: bool) -> HealthFacts:
        followers = [
            probe for probe in self._probes if probe.inspection and probe.inspection.follows_servers
        ]
        of_servers = [probe for probe in self._probes if probe.server]
        for probe in self._probes:
            if fresh and probe.inspection:
                probe.inspection.expire()
            if probe not in followers:
                probe.request()
        start = clock.monotonic()
        histories = {probe: probe.wait(start + wait_s) for probe in of_servers}
        for probe in self._probes:
            # The coordinator's data may just have shown that blocks need this database.
            if probe.server and probe not in histories:
                probe.request()
                histories[probe] = probe.wait(start + wait_s)
        has_outage = any(history.is_down for history in histories.values())
        self._follow(followers, until=start + wait_s, fresh=fresh, has_outage=has_outage)
        for probe in self._probes:
            if probe.server is None:
                probe.wait(start + (wait_s if fresh else min(wait_s, INSPECTION_WAIT_S)))
        inspections = [each.inspection for each in self._probes if each.inspection]
        by_server = {server: histories[probe] for probe in histories if (server := probe.server)}
        trials = {
            server: probe.trial.history
            for probe in histories
            if probe.trial and (server := probe.server)
        }
        return _to_facts(
            self._needs,
            by_server,
            inspections,
            trials=trials,
            now=clock.monotonic(),
            now_ms=clock.time_ms(),
        )

    def _follow(
        self, followers: Sequence[BackgroundProbe], *, until: float, fresh: bool, has_outage: bool
    ) -> None:
        for probe in self._probes:
            # A follower may need the inspection of a database that no setting names.
            if fresh and isinstance(probe.inspection, DatabaseInspection):
                probe.wait(until)
        for probe in followers:
            probe.request()
            # During an outage, it would only wait for the same server again.
            if not has_outage:
                probe.wait(until)
            elif fresh:
                assert probe.inspection is not None
                probe.wait(clock.monotonic() + INSPECTION_WAIT_S + probe.inspection.outage_delay_s)


def _make_probe(check: ServerCheck, lanes: Lanes) -> BackgroundProbe:
    server = check.server
    if server is None or server.cause is not Cause.DATABASE_UNREACHABLE:
        return BackgroundProbe(check)
    is_transient = visits.current().is_transient(server.alias)
    return VisitingProbe(check, lanes) if is_transient else BackgroundProbe(check)


def _read_needs() -> ProjectNeeds:
    settings = conf.current()
    facts = project.read_facts()
    checked = frozenset(role for role, check in CHECK_IDS.items() if not conf.is_silenced(check))
    return ProjectNeeds(
        node=settings.node,
        coordinator=settings.transactions.using,
        roles=checked.intersection(needed_roles(facts)),
        on_demand_roles=checked.intersection(on_demand_roles(facts)),
        consumers=tuple(f"{store} {queue}" for store, queue in facts.consumers),
        task_queues=tuple(
            f"{alias} {name}" for alias, names in facts.task_queues.items() for name in names
        ),
        checks_keys=not conf.is_silenced(KEY_CHECK_ID),
        current_keys=key_fingerprints.current_keys(),
        participant_nodes=frozenset(
            node for _, node in settings.participants if node not in settings.peers
        ),
        peers=frozenset(node for _, node in settings.participants if node in settings.peers),
        acceptors=len(settings.consensus.acceptors),
        sends_heartbeats=sends_heartbeats(),
    )


def _to_facts(
    needs: ProjectNeeds,
    histories: Mapping[ServerUse, ProbeHistory],
    inspections: Sequence[Inspection],
    *,
    trials: Mapping[ServerUse, ProbeHistory],
    now: float,
    now_ms: int,
) -> HealthFacts:
    results = {server: each.result for server, each in histories.items() if each.is_current(now)}
    coordinator = [
        result.coordinator for server, result in results.items() if server.is_coordinator
    ]
    readings = (result.processes for server, result in results.items() if server.holds_heartbeats)
    reports = next(readings, None)
    findings = [finding for each in inspections for finding in each.findings]
    inspected = [each for each in findings if isinstance(each, RawProblem)]
    is_denied = any(each.key == (Cause.GRANT_MISSING, needs.coordinator) for each in inspected)
    # What a kept connection has read stays in use, because it may show why the server is full.
    down = {
        server: history
        for server, history in (*trials.items(), *histories.items())
        if history.is_down
    }
    pending = [
        server for server, each in histories.items() if not each.is_down and server not in results
    ]
    return HealthFacts(
        now_ms=now_ms,
        needs=needs,
        outages=[
            ServerOutage(
                server=server,
                error=each.error,
                since_ms=now_ms - round((now - each.failing_since) * 1000),
            )
            for server, each in down.items()
        ],
        unanswered=frozenset(server.cause for server in pending).union(
            *(each.causes for each in inspections if not each.has_run)
        ),
        inspected=inspected,
        commits=next((each.endings for each in findings if isinstance(each, RecentCommits)), ()),
        unrecorded_locks=[
            lock
            for each in inspections
            if isinstance(each, PostgreSQLInspection)
            for lock in each.contended_locks
        ],
        waiting_tasks={each.role: each for each in findings if isinstance(each, WaitingTasks)},
        heartbeats=reports.heartbeats if reports and not reports.is_reconnecting else None,
        shutdowns=reports.shutdowns if reports else (),
        coordinator=next(iter(coordinator), None),
        is_coordinator_pending=any(server.is_coordinator for server in pending),
        lacks_tables=coordinator == [None] and not is_denied,
    )
