"""Data classes for the input of the health assessment, such as server outages and heartbeats.

Times are milliseconds since the epoch.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from coordination.health.causes import Cause
from coordination.health.core.peer_rules import PeerWait
from coordination.health.findings import AffectedObject, ObserverProgress, ProblemKey, RawProblem
from coordination.locks.core.wait_graph import ContendedResource
from coordination.transactions.core.endings import EndingCount
from coordination.workers.heartbeats.types import LastHeartbeat, ProcessReports
from coordination.workers.supervisor.roles import Role


@dataclass(frozen=True, slots=True, kw_only=True)
class ServerUse:
    """A database, store or broker, and what the project uses it for."""

    cause: Cause
    """The `Cause` to report when this server is down."""
    alias: str = ""
    address: str = ""
    """The server's host and port. Several configured databases or stores may share one address."""
    is_essential: bool = True
    """Whether work stops when this server alone is down.

    False for a store that is only a consensus acceptor (one member of a quorum), or that only holds
    notifications and heartbeats.
    """
    is_acceptor: bool = False
    is_coordinator: bool = False
    holds_heartbeats: bool = False
    is_for_blocks: bool = False
    """Whether only `distributed_atomic()` blocks need this database."""
    is_written_by_blocks: bool = False
    """Whether those blocks are known to write to it, so that it must not be read-only."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ServerOutage:
    """A server that keeps failing its health check."""

    server: ServerUse
    error: str
    since_ms: int


@dataclass(frozen=True, slots=True, kw_only=True)
class ProjectNeeds:
    """The processes and servers that must be running, according to the project's settings."""

    node: str
    coordinator: str = "default"
    """The alias of the coordinator's database."""
    roles: frozenset[Role] = frozenset()
    on_demand_roles: frozenset[Role] = frozenset()
    """The workers that are needed only if tasks wait for them, or if one has crashed."""
    consumers: tuple[str, ...] = ()
    """The queues that have a declared consumer, as `<store> <queue name>`."""
    task_queues: tuple[str, ...] = ()
    """The queues of Django's tasks, as `<backend> <queue name>`."""
    participant_nodes: frozenset[str] = frozenset()
    """The names of the nodes (services) whose Celery workers run transaction participants.

    Nodes that the settings list as peers are left out, because they belong to other projects.
    """
    peers: frozenset[str] = frozenset()
    """The other projects that run participants."""
    acceptors: int = 0
    sends_heartbeats: bool = True
    checks_keys: bool = True
    current_keys: Mapping[str, str] = field(default_factory=dict)
    """The fingerprints of the keys with which this process encrypts and signs."""


class WaitingTasks(NamedTuple):
    """The tasks that wait in the broker for one role's workers."""

    role: Role
    tasks: int
    since_ms: int
    """Since when their number has not fallen."""


class RecentCommits(NamedTuple):
    """How the recent commits have ended, by name and period."""

    endings: Sequence[EndingCount]


Finding = RawProblem | WaitingTasks | RecentCommits


@dataclass(frozen=True, slots=True, kw_only=True)
class ObjectSample:
    """A count of the objects in some state, such as stuck transactions, with a few examples."""

    count: int = 0
    since_ms: int | None = None
    """When the longest-affected of the counted objects became affected, for example got stuck."""
    objects: tuple[AffectedObject, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class QueueFacts:
    """The latest message counts and recent traffic of one queue, for the health check.

    They are collected for queues that have ready messages or dead letters.
    """

    store: str
    name: str
    ready: int = 0
    """The messages that a consumer could reserve now."""
    in_flight: int = 0
    oldest_ms: int | None = None
    """How long the oldest ready message has waited, if the store knows."""
    is_paused: bool = False
    has_only_moved_messages: bool = False
    """Whether every message that the queue has ever held was moved there by an operator."""
    depths: Sequence[int] = ()
    """The number of ready messages every ten seconds of the last minute, oldest first."""
    delivered: int | None = None
    """The number of deliveries in the last half minute, or None if the store counts none."""
    finished: int | None = None
    """The same for the messages that were acked or dead-lettered."""
    published: int = 0
    """The messages that arrived in the last five minutes."""
    dead: int = 0
    new_dead: int = 0
    """The dead letters that arrived in the last five minutes."""
    first_dead_ago_ms: int | None = None
    last_dead_ago_ms: int | None = None
    """When the sampling intervals with the first and the last of them began, if that is known."""


@dataclass(frozen=True, slots=True, kw_only=True)
class CoordinatorFacts:
    """The health data that is read from the transaction coordinator's database.

    The field `queues` and the fields declared after it come from records that the observer process
    writes.
    """

    now_ms: int
    observer: ObserverProgress
    has_incident_table: bool = True
    sweep_overdue_ms: int = 0
    in_doubt: ObjectSample = ObjectSample()
    stuck: ObjectSample = ObjectSample()
    stuck_steps: Sequence[str] = ()
    """Which of `compensation` and `pivot` the stuck transactions have yet to finish."""
    peer_waits: Sequence[PeerWait] = ()
    heuristic: ObjectSample = ObjectSample()
    unclaimed: Mapping[str, ObjectSample] = field(default_factory=dict)
    """For each node (service), the transactions that wait for one of its Celery workers.

    No worker has received their prepare request within `thresholds.UNCLAIMED_MS`.
    """
    violations: Mapping[str, ObjectSample] = field(default_factory=dict)
    """For each guarantee, such as `atomicity`, the violations that are not acknowledged."""
    open_incidents: frozenset[ProblemKey] = frozenset()
    """The cause and subject of each open incident about a queue's backlog or dead letters.

    Left empty, to save a query, unless some queue has ready messages or new dead letters.
    """
    queues: Sequence[QueueFacts] = ()
    unsampled_queues: frozenset[str] = frozenset()
    """The keys of the queues whose last statistics suggest a problem, but are too old to trust."""
    unflushed: Mapping[str, ObjectSample] = field(default_factory=dict)
    """The changes that each write-back cache has not yet written to the database.

    A cache is listed only if its oldest change has waited longer than `thresholds.UNFLUSHED_MS`.
    """
    has_unsampled_changes: bool = False
    """Whether a write-back cache's last statistics show late writes, but are too old to trust."""
    contended_locks: Sequence[ContendedResource] = ()
    """The locks with a waiter that has waited longer than `thresholds.DEADLOCK_MS`."""
    rule_rows: Mapping[Cause, list[dict[str, Any]]] = field(default_factory=dict)
    """The rows of each of the `QUERY_RULES` that returned any."""


class ServerReading(NamedTuple):
    """The result of checking the coordinator's database, or the server that holds the heartbeats.

    A part is None if the server does not hold it, or if a table or a grant is missing.
    """

    coordinator: CoordinatorFacts | None = None
    processes: ProcessReports | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class HealthFacts:
    """All the data from which the system's health status and problems are computed."""

    now_ms: int
    needs: ProjectNeeds
    outages: Sequence[ServerOutage] = ()
    unanswered: frozenset[Cause] = frozenset()
    """The causes whose server or inspection has no result yet."""
    inspected: Sequence[RawProblem] = ()
    """The problems that the inspections have found."""
    commits: Sequence[EndingCount] = ()
    unrecorded_locks: Sequence[ContendedResource] = ()
    """Like `CoordinatorFacts.contended_locks`, for the stores that no observer reads."""
    waiting_tasks: Mapping[Role, WaitingTasks] = field(default_factory=dict)
    heartbeats: Sequence[LastHeartbeat] | None = None
    """Each process's last heartbeat. None if heartbeats are not configured or cannot be read."""
    shutdowns: Sequence[LastHeartbeat] = ()
    """The last report of each process that has shut down cleanly."""
    coordinator: CoordinatorFacts | None = None
    """The data from the coordinator's database. None if it is unreadable or not PostgreSQL."""
    is_coordinator_pending: bool = False
    """Whether the coordinator's database has neither answered lately, nor counts as down."""
    lacks_tables: bool = False
    """Whether the coordinator's database responds, but lacks the tables that are queried."""
