"""The evidence from which health is assessed. Times are milliseconds since the epoch."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

from coordination.health.types import AffectedObject, Cause, ObserverProgress, ProblemKey
from coordination.supervisor.roles import Role
from coordination.workers.types import LastHeartbeat


@dataclass(frozen=True, slots=True, kw_only=True)
class ServerUse:
    """A database, store or broker, and what the project uses it for."""

    cause: Cause
    """The `Cause` to report when this server is down."""
    alias: str = ""
    address: str = ""
    """The host and port. Several aliases may share one server."""
    is_essential: bool = True
    """Whether work stops when this server alone is down.

    False for a store that is only a consensus acceptor (one member of a quorum), or that only holds
    notifications and heartbeats.
    """
    is_acceptor: bool = False
    is_coordinator: bool = False
    holds_heartbeats: bool = False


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
    participant_nodes: frozenset[str] = frozenset()
    """The nodes whose workers run participants. Other projects (peers) are left out."""
    acceptors: int = 0
    sends_heartbeats: bool = True


@dataclass(frozen=True, slots=True, kw_only=True)
class ObjectSample:
    """A count of the objects in some state, such as stuck transactions, with a few examples."""

    count: int = 0
    since_ms: int | None = None
    """The earliest time at which one of the counted objects entered the state."""
    objects: tuple[AffectedObject, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class RecentOutcomes:
    """The outcomes of the transactions that were decided recently."""

    committed: int = 0
    aborted: ObjectSample = ObjectSample()
    timed_out: int = 0
    """The number of aborted transactions that had reached their deadline."""
    streak: ObjectSample = ObjectSample()
    """The recent aborts since the last commit, and the run of timeouts that they continue."""
    streak_timed_out: int = 0
    last_commit_ms: int | None = None
    usual_abort_share: float = 0.0


@dataclass(frozen=True, slots=True, kw_only=True)
class QueueFacts:
    """The latest sample and the recent traffic of a queue with ready messages or dead letters."""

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
    published: int = 0
    """The messages that arrived in the last five minutes."""
    dead: int = 0
    new_dead: int = 0
    """The dead letters that arrived in the last five minutes."""


@dataclass(frozen=True, slots=True, kw_only=True)
class CoordinatorFacts:
    """The health data that is read from the transaction coordinator's database.

    The fields from `queues` on come from records that the observer process writes.
    """

    now_ms: int
    observer: ObserverProgress
    has_incident_table: bool = True
    sweep_overdue_ms: int = 0
    in_doubt: ObjectSample = ObjectSample()
    stuck: ObjectSample = ObjectSample()
    heuristic: ObjectSample = ObjectSample()
    outcomes: RecentOutcomes = RecentOutcomes()
    unclaimed: Mapping[str, ObjectSample] = field(default_factory=dict)
    """For each node, the transactions whose requests no worker of that node has received."""
    violations: Mapping[str, ObjectSample] = field(default_factory=dict)
    """For each guarantee, such as `atomicity`, the violations that are not acknowledged."""
    open_incidents: frozenset[ProblemKey] = frozenset()
    """The open backlog and dead-letter incidents. Read only if a queue may still have one."""
    queues: Sequence[QueueFacts] = ()
    unsampled_queues: frozenset[str] = frozenset()
    """The keys of the queues that may have had a problem in a sample that is now too old."""
    unflushed: Mapping[str, ObjectSample] = field(default_factory=dict)
    """The changes that each write-back cache has not yet written to the database.

    A cache is listed only if its oldest change has waited longer than `thresholds.UNFLUSHED_MS`.
    """
    has_unsampled_changes: bool = False
    """Whether a cache had overdue unflushed changes in a sample that is now too old to trust."""
    deadlocked: ObjectSample = ObjectSample()
    """The locks in deadlocks that have lasted longer than `thresholds.DEADLOCK_MS`."""


@dataclass(frozen=True, slots=True, kw_only=True)
class HealthFacts:
    """All the evidence for one assessment."""

    now_ms: int
    needs: ProjectNeeds
    outages: Sequence[ServerOutage] = ()
    unanswered: frozenset[Cause] = frozenset()
    """The outage causes of the servers that are not yet known to be either up or down."""
    heartbeats: Sequence[LastHeartbeat] | None = None
    """Each process's last heartbeat. None if heartbeats are not configured or cannot be read."""
    coordinator: CoordinatorFacts | None = None
    """The data from the coordinator's database. None if it is unreadable or not PostgreSQL."""
    lacks_tables: bool = False
    """Whether the coordinator's database responds, but lacks the tables that are queried."""
