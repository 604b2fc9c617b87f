"""Frozen dataclasses that hold the parsed COORDINATION setting.

`parser.parse_settings` builds them, and ``coordination.conf`` reads Django's settings.
"""

import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from fnmatch import fnmatchcase
from types import MappingProxyType

from coordination.kernel.settings.proxies import TrustedProxies

REDIS, DATABASE, ZOOKEEPER, RABBITMQ = "redis", "database", "zookeeper", "rabbitmq"
REDIS_SCHEMES = ("redis://", "rediss://", "unix://", "redis+sentinel://", "rediss+sentinel://")


@dataclass(frozen=True, slots=True, kw_only=True)
class StoreSettings:
    """One configured store."""

    alias: str
    backend: str
    """``redis``, ``database``, ``zookeeper``, ``rabbitmq`` or the dotted path of a class."""
    location: str = field(default="", repr=False)
    """The store's URL or hosts; empty for ``database``."""
    using: str = ""
    """The database alias of a ``database`` store."""
    cache: str = ""
    """The alias in CACHES from which a ``redis`` store takes its server and credentials."""
    options: Mapping[str, object] = field(default_factory=lambda: MappingProxyType({}))
    is_memory_enough: bool = False
    """Whether a ``redis`` store may hold messages, counters and values that Redis can forget."""

    @property
    def prefix(self) -> str:
        """The store's PREFIX, or "". The clients read it from `options`."""
        return str(self.options.get("store_prefix", ""))


@dataclass(frozen=True, slots=True, kw_only=True)
class TransactionSettings:
    """The values of COORDINATION["TRANSACTIONS"]."""

    using: str = "default"
    """The alias of the PostgreSQL database that holds the coordinator's tables."""
    register: str = DATABASE
    """Where each transaction's commit or abort decision is stored.

    The value is ``database``, ``paxos`` (the CONSENSUS quorum) or a store's alias.
    """
    mailbox: str | None = None
    """The alias of the Redis store that notifies waiting callers when a transaction is decided.

    If None, the callers poll. This store also holds the dashboard's event feed and the workers'
    heartbeats.
    """
    deadline_ms: int = 10_000
    """The default time within which a transaction must be decided (committed or aborted)."""
    resend_after_ms: int = 2_000
    """The PATIENCE setting: how long `concord sweep` waits for a response to a message.

    After this time, it sends the message to the transaction's participant again.
    """
    poll_ms: int = 1_000
    """How often a caller that waits for a transaction's outcome polls the database.

    Normally a notification ends the wait. Polling covers a lost notification.
    """
    arguments_bytes_max: int = 64 * 1024
    """The size limit for the arguments of one participant call (branch), in bytes of JSON."""
    branches_per_message: int = 64
    """The most participant calls (branches) that are sent to a service in one Celery message.

    One worker runs the branches of a message in sequence. With a limit of 1, branches run in
    parallel, but each needs its own prepare, vote and finish messages.
    """
    stuck_ms: int = 30_000
    """A transaction counts as stuck if it is still unfinished this long after it was decided."""
    retention_ms: int = 604_800_000
    """How long a finished transaction, and its rows in the participants' databases, are kept.

    This must exceed the longest delay of a message, or a late message could arrive after its
    transaction was pruned.
    """

    @property
    def resend_after_s(self) -> float:
        """``resend_after_ms`` in seconds."""
        return self.resend_after_ms / 1000


@dataclass(frozen=True, slots=True, kw_only=True)
class LockSettings:
    """The values of COORDINATION["LOCKS"]: defaults for all locks."""

    ttl_ms: int = 30_000
    wait_ms: int | None = 10_000
    """How long a caller waits to acquire a lock by default. None means no limit."""
    max_hold_ms: int | None = None
    """How long a lease is renewed by default. None means no limit."""
    grace_ms: int | None = 2_500
    """How long a holder without a connection keeps its lock. None means the whole lease."""


@dataclass(frozen=True, slots=True, kw_only=True)
class QueueSettings:
    """The values of COORDINATION["QUEUES"]: defaults for all queues."""

    visibility_ms: int = 30_000
    max_attempts: int = 5
    is_max_attempts_set: bool = field(default=False, compare=False)
    """Whether the project has written MAX_ATTEMPTS, which asks for the retries of tasks."""
    backoff_ms: int = 1_000
    """The delay before a failed message is delivered again. It doubles with each failure."""
    backoff_max_ms: int = 600_000
    dedup_window_ms: int = 300_000
    """How long messages with the same `dedup_id` count as duplicates."""
    body_bytes_max: int = 256 * 1024
    """The size limit for one message body, in bytes of JSON."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ConsensusSettings:
    """The values of COORDINATION["CONSENSUS"]: the stores that form the Paxos quorum."""

    acceptors: tuple[str, ...] = ()
    """The aliases of the stores that vote in Paxos: an odd number of them, at least three.

    Empty if no quorum is configured.
    """
    deadline_ms: int = 2_000
    """The default deadline of a call, including its retries."""


@dataclass(frozen=True, slots=True, kw_only=True)
class StoreRoute:
    """One entry of ROUTES: objects of type `primitive` whose names match `pattern` use `store`."""

    primitive: str
    pattern: str
    store: str


@dataclass(frozen=True, slots=True, kw_only=True)
class HttpService:
    """A remote service that implements a participant over HTTP."""

    url: str
    keys: Mapping[str, str]
    """The secrets shared with the service, by key id. The first is used for signing."""
    timeout_ms: int
    """The deadline for one whole request and its response."""
    ca: str | None
    """A file of trusted CA certificates, or None for the system's."""


@dataclass(frozen=True, slots=True, kw_only=True)
class HttpCaller:
    """A remote service that may call this node's participants over HTTP."""

    keys: Mapping[str, str]
    participants: tuple[str, ...]
    """Glob patterns for the names of the participants that the service may call."""

    def may_call(self, name: str) -> bool:
        """Return whether the service may call this participant."""
        return any(fnmatchcase(name, pattern) for pattern in self.participants)


@dataclass(frozen=True, slots=True, kw_only=True)
class WebhookSettings:
    """The endpoint that receives alerts."""

    url: str = field(repr=False)
    """The webhook's URL. It is left out of `repr`, because chat services put a secret in it."""
    keys: tuple[bytes, ...] = field(repr=False)
    """The signing secrets, decoded from base64. A request carries one signature for each secret."""
    ca: str | None
    """A file of trusted CA certificates, or None for the system's."""


@dataclass(frozen=True, slots=True, kw_only=True)
class EmailSettings:
    """The addresses of alert e-mails."""

    recipients: tuple[str, ...]
    sender: str | None
    """The From address, or None to use Django's SERVER_EMAIL."""


@dataclass(frozen=True, slots=True, kw_only=True)
class AlertSettings:
    """The values of COORDINATION["ALERTS"]. A channel that is None is off."""

    webhook: WebhookSettings | None
    email: EmailSettings | None
    dashboard_url: str | None
    """The URL of the dashboard's overview page, with a trailing slash, for links in alerts."""
    timeout_ms: int
    """The deadline for one webhook request, and for each reply of the mail server."""
    max_attempts: int


@dataclass(frozen=True, slots=True, kw_only=True)
class EncryptionSettings:
    """The values of COORDINATION["ENCRYPTION"]."""

    keys: Mapping[str, bytes] = field(repr=False)
    """The keys that can decrypt, by id."""
    current_key: str | None
    """The id of the key that encrypts new values, or None if they are stored in clear text."""
    peers: frozenset[str] = frozenset()
    """The nodes in `PEERS` whose messages carry participant arguments encrypted."""


@dataclass(frozen=True, slots=True, kw_only=True)
class TaskCaller:
    """A service that may call this node's Celery tasks."""

    keys: Mapping[str, str] = field(repr=False)
    tasks: tuple[str, ...]
    """Glob patterns for the tasks that the service may call or name as callbacks."""
    names: tuple[str, ...]
    """Glob patterns for the names of locks, counters, queues, transactions and participants."""
    actions: frozenset[str]
    """The operator actions that the service may perform."""


@dataclass(frozen=True, slots=True, kw_only=True)
class SigningSettings:
    """The values of COORDINATION["SIGNING"]."""

    keys: Mapping[str, str] = field(repr=False)
    """The project's own secrets, by key id. The first signs. If empty, SECRET_KEY is used."""
    callers: Mapping[str, TaskCaller]
    accepts_unsigned: bool
    """Whether a worker logs and runs an unsigned message, instead of rejecting it."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Settings:
    """The whole COORDINATION setting, validated and with all defaults filled in."""

    node: str
    stores: Mapping[str, StoreSettings]
    routes: tuple[StoreRoute, ...]
    default: str
    transactions: TransactionSettings
    participants: tuple[tuple[str, str], ...]
    """Pairs of a participant name pattern and the service (node) that runs those participants.

    The first match wins.
    """
    locks: LockSettings
    queues: QueueSettings
    consensus: ConsensusSettings
    durable_databases: tuple[str, ...]
    """The aliases in DATABASES whose storage makes commits durable without `fsync`."""
    atomic_databases: tuple[str, ...]
    """The aliases in DATABASES that behave as one database for `atomic()`, each listed once."""
    celery_outbox: tuple[str, ...]
    """The patterns of the Celery tasks that are saved before they are sent. `!` excludes."""
    celery_failed_ttl_ms: int
    """How long a failed Celery task keeps its arguments and its error. With 0, it keeps neither."""
    celery_message_bytes_max: int
    """The size limit for a message of the Celery outbox, before any compression."""
    never_prepare: tuple[str, ...]
    """The aliases in DATABASES that a block treats as unable to prepare a transaction."""
    unsafe_sequential_commit: bool
    """Whether databases that cannot share a commit are committed one after the other."""
    op_id_ttl_ms: int
    history_ms: int
    """How long the history of locks, counters and queues is kept."""
    peers: Mapping[str, Mapping[str, str]]
    """The secrets that sign messages exchanged with other projects, by node name and then key id.

    Each node's first secret is used for signing.
    """
    envelope_ttl_ms: int
    """How long a signed message to another project is valid."""
    http_participants: tuple[tuple[str, HttpService], ...]
    """Pairs of a participant name pattern and the HTTP service that runs those participants.

    The first match wins.
    """
    http_callers: Mapping[str, HttpCaller]
    """The services that may call this service's participants over HTTP, by their node name."""
    continuations: tuple[str, ...]
    failpoints: bool
    metrics_token: str | None
    """The bearer token for reading the metrics. If None, reading them requires a user who may view
    Concord's records.
    """
    alerts: AlertSettings
    signing: SigningSettings
    encryption: EncryptionSettings
    redact: re.Pattern[str] | None
    """Values under keys that match this pattern are masked for display. None masks nothing."""
    trusted_proxies: TrustedProxies
    create_groups: bool
    """Whether the first `migrate` creates Concord's auth groups."""
    read_only: bool
    """Whether this process refuses all interventions of operators."""
    audit_keys: Mapping[str, str] = field(repr=False)
    """The secrets of the audit log's hash chain, by key id. If empty, SECRET_KEY is used."""
    given: frozenset[str] = field(default=frozenset(), compare=False)
    """The top-level keys of COORDINATION that the project has set explicitly."""

    @property
    def history_days(self) -> float:
        """``history_ms`` in days."""
        return self.history_ms / 86_400_000

    @property
    def has_callers(self) -> bool:
        """Whether SIGNING names a service that may call Concord's Celery tasks."""
        return bool(self.signing.callers)

    def node_of_participant(self, name: str) -> str | None:
        """Return the service (node) whose Celery workers run the transaction participant `name`.

        Return None if the participant runs in this process.
        """
        for pattern, node in self.participants:
            if fnmatchcase(name, pattern):
                return node
        return None

    def http_service(self, name: str) -> HttpService | None:
        """Return the HTTP service that implements the participant, or None."""
        for pattern, service in self.http_participants:
            if fnmatchcase(name, pattern):
                return service
        return None

    def store_of(self, primitive: str, name: str) -> str:
        """Return the alias of the store for an object of type `primitive`, such as "lock".

        The first entry of ROUTES that matches the type and `name` applies, or else DEFAULT.
        """
        for route in self.routes:
            if route.primitive == primitive and fnmatchcase(name, route.pattern):
                return route.store
        return self.default
