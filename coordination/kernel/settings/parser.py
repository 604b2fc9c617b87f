"""Parses the COORDINATION dict into ``Settings``. Each error names the path of the invalid key."""

from collections.abc import Collection, Iterator, Mapping
from types import MappingProxyType

from coordination.kernel.settings import validators
from coordination.kernel.settings.alerts import parse_alerts
from coordination.kernel.settings.http import http_callers, http_participants
from coordination.kernel.settings.proxies import parse_trusted_proxies
from coordination.kernel.settings.security import parse_audit_keys, parse_encryption, parse_redact
from coordination.kernel.settings.signing import check_signing, parse_signing
from coordination.kernel.settings.stores import BACKENDS, CacheServer, parse_stores
from coordination.kernel.settings.validators import (
    SettingsError,
    choice,
    count,
    duration,
    optional,
    section,
)
from coordination.kernel.settings.values import (
    DATABASE,
    RABBITMQ,
    REDIS,
    ZOOKEEPER,
    ConsensusSettings,
    LockSettings,
    QueueSettings,
    Settings,
    StoreRoute,
    StoreSettings,
    TransactionSettings,
)
from coordination.kernel.urls import hosts_of, safe_repr, split_url

__all__ = ["MissingSetting", "SettingsError", "missing_node", "parse_settings"]

DEFAULT_NODE = "local"
OP_ID_TTL_S = 86_400
ENVELOPE_TTL_S = 14_400
"""Outlasts redeliveries by a Redis broker, each of which takes an hour by default."""
_ENVELOPE_TTL_S_MIN = 3_600
RETENTION_S = HISTORY_S = CELERY_FAILED_TTL_S = 7 * 86_400
CELERY_MESSAGE_BYTES_MAX = 32 * 1024 * 1024
"""Twice the most that RabbitMQ 4 accepts by default."""
_CELERY_MESSAGE_BYTES_MIN = 4_096
"""Celery's own headers take about a quarter of this."""
_ROOT = "COORDINATION"
KEYS = (
    "NODE",
    "STORES",
    "ROUTES",
    "DEFAULT",
    "TRANSACTIONS",
    "PARTICIPANTS",
    "LOCKS",
    "QUEUES",
    "CONSENSUS",
    "OP_ID_TTL",
    "PEERS",
    "ENVELOPE_TTL",
    "CONTINUATIONS",
    "FAILPOINTS",
    "HTTP_PARTICIPANTS",
    "HTTP_CALLERS",
    "HISTORY",
    "METRICS_TOKEN",
    "ALERTS",
    "SIGNING",
    "ENCRYPTION",
    "REDACT",
    "READ_ONLY",
    "AUDIT_KEYS",
    "TRUSTED_PROXIES",
    "DURABLE_DATABASES",
    "ATOMIC_DATABASES",
    "NEVER_PREPARE",
    "UNSAFE_SEQUENTIAL_COMMIT",
    "CREATE_GROUPS",
    "CELERY_OUTBOX",
    "CELERY_FAILED_TTL",
    "CELERY_MESSAGE_BYTES_MAX",
)
SECTION_KEYS: Mapping[str, tuple[str, ...]] = {
    "TRANSACTIONS": (
        "USING",
        "REGISTER",
        "MAILBOX",
        "DEADLINE",
        "PATIENCE",
        "POLL",
        "ARGUMENTS_BYTES_MAX",
        "BRANCHES_PER_MESSAGE",
        "RETENTION",
        "STUCK",
    ),
    "LOCKS": ("TTL", "WAIT", "MAX_HOLD", "DISCONNECT_GRACE"),
    "QUEUES": (
        "VISIBILITY",
        "MAX_ATTEMPTS",
        "BACKOFF",
        "BACKOFF_MAX",
        "DEDUP_WINDOW",
        "BODY_BYTES_MAX",
    ),
    "CONSENSUS": ("ACCEPTORS", "DEADLINE"),
}
_LOCK_PRIMITIVES = ("lock", "semaphore", "election", "barrier")
# The built-in backends that support each primitive. A dotted backend is not checked.
_PRIMITIVES: Mapping[str, tuple[str, ...]] = {
    **dict.fromkeys(_LOCK_PRIMITIVES, (REDIS, ZOOKEEPER, DATABASE)),
    "optimistic": (REDIS, DATABASE),
    "counter": (REDIS, ZOOKEEPER, DATABASE),
    "queue": (REDIS, DATABASE, RABBITMQ),
    "ring": (REDIS, ZOOKEEPER),
}


class MissingSetting(SettingsError):
    """A key was left out, and no default for it would be safe."""


def parse_settings(
    raw: object,
    *,
    cache_server: CacheServer | None = None,
    databases: Collection[str] | None = None,
) -> Settings:
    """Validate a COORDINATION dict and return it as frozen settings.

    If `databases` is given, ATOMIC_DATABASES and NEVER_PREPARE may list only those aliases.

    Raises:
        SettingsError: a key is unknown, a value is invalid, or two values contradict each other.
    """
    top = validators.table(raw, _ROOT, KEYS)
    node = validators.node(top.get("NODE", DEFAULT_NODE), f"{_ROOT}['NODE']")
    stores, default, routes = _placement(top, cache_server)
    sections = {key: section(top, key, _ROOT, known) for key, known in SECTION_KEYS.items()}
    consensus = _consensus(sections["CONSENSUS"], stores)
    op_id_ttl_ms = duration(top, "OP_ID_TTL", OP_ID_TTL_S, _ROOT)
    envelope_ttl_s = min(ENVELOPE_TTL_S, max(_ENVELOPE_TTL_S_MIN, op_id_ttl_ms / 1000))
    settings = Settings(
        node=node,
        stores=stores,
        routes=routes,
        default=default,
        transactions=_transactions(sections["TRANSACTIONS"], stores, default, consensus),
        participants=_participants(top.get("PARTICIPANTS")),
        locks=_locks(sections["LOCKS"]),
        queues=_queues(sections["QUEUES"]),
        consensus=consensus,
        durable_databases=validators.texts(
            top.get("DURABLE_DATABASES"), f"{_ROOT}['DURABLE_DATABASES']"
        ),
        atomic_databases=_database_list(top, "ATOMIC_DATABASES", databases),
        celery_outbox=_celery_outbox(top),
        celery_failed_ttl_ms=duration(
            top, "CELERY_FAILED_TTL", CELERY_FAILED_TTL_S, _ROOT, zero=True
        ),
        celery_message_bytes_max=_celery_message_bytes_max(top),
        never_prepare=_database_list(top, "NEVER_PREPARE", databases),
        unsafe_sequential_commit=validators.flag(
            top, "UNSAFE_SEQUENTIAL_COMMIT", default=False, where=_ROOT
        ),
        op_id_ttl_ms=op_id_ttl_ms,
        history_ms=duration(top, "HISTORY", HISTORY_S, _ROOT),
        peers=_peers(top.get("PEERS"), node),
        envelope_ttl_ms=duration(top, "ENVELOPE_TTL", envelope_ttl_s, _ROOT),
        http_participants=http_participants(top.get("HTTP_PARTICIPANTS"), _ROOT),
        http_callers=http_callers(top.get("HTTP_CALLERS"), _ROOT, own=node),
        continuations=validators.texts(top.get("CONTINUATIONS"), f"{_ROOT}['CONTINUATIONS']"),
        failpoints=validators.flag(top, "FAILPOINTS", default=False, where=_ROOT),
        metrics_token=_metrics_token(top),
        alerts=parse_alerts(top, _ROOT),
        signing=parse_signing(top, _ROOT, own=node),
        encryption=parse_encryption(top, _ROOT),
        redact=parse_redact(top, _ROOT),
        create_groups=validators.flag(top, "CREATE_GROUPS", default=True, where=_ROOT),
        read_only=validators.flag(top, "READ_ONLY", default=False, where=_ROOT),
        audit_keys=parse_audit_keys(top, _ROOT),
        trusted_proxies=parse_trusted_proxies(top, _ROOT),
        given=frozenset(top),
    )
    check_signing(settings, _ROOT)
    _check_node(settings)
    return _check_retention(settings)


def missing_node(user: str) -> str:
    """Return the error for a project without NODE, in which `user` needs the Celery broker."""
    return (
        f"{user} uses the Celery broker, but {_ROOT}['NODE'] is not set. Projects without a name "
        "would share their queues, and take each other's messages. Add this project's own name, "
        f"such as 'NODE': 'shop'. If it has run without one, add 'NODE': {DEFAULT_NODE!r}, which "
        "keeps its queues and its unfinished work."
    )


def _check_node(settings: Settings) -> None:
    users = {
        "CELERY_OUTBOX": settings.celery_outbox,
        "PARTICIPANTS": settings.participants,
        "PEERS": settings.peers,
        "CONTINUATIONS": settings.continuations,
        "SIGNING": "SIGNING" in settings.given,
    }
    user = next((key for key, is_on in users.items() if is_on), None)
    if user is not None and "NODE" not in settings.given:
        raise MissingSetting(missing_node(f"{_ROOT}[{user!r}]"))


def _celery_message_bytes_max(top: Mapping[str, object]) -> int:
    key = "CELERY_MESSAGE_BYTES_MAX"
    return count(top, key, CELERY_MESSAGE_BYTES_MAX, _ROOT, minimum=_CELERY_MESSAGE_BYTES_MIN)


def _celery_outbox(top: Mapping[str, object]) -> tuple[str, ...]:
    raw, where = top.get("CELERY_OUTBOX"), f"{_ROOT}['CELERY_OUTBOX']"
    # A string is a flag from the environment, unless it looks like a task's name or a pattern.
    is_pattern = isinstance(raw, str) and any(character in raw for character in ".*!")
    if not is_pattern and not isinstance(raw, list | tuple | set | frozenset):
        try:
            is_on = validators.flag(top, "CELERY_OUTBOX", default=False, where=_ROOT)
        except SettingsError:
            raise SettingsError(
                f"{where} must be True, False or a list of patterns of task names, such as "
                f"['shop.*', '!shop.tasks.alert'], not {safe_repr(raw)}."
            ) from None
        return ("*",) if is_on else ()
    patterns = validators.texts(raw, where)
    for pattern in patterns:
        if not (name := pattern.removeprefix("!")) or name != name.strip():
            raise SettingsError(
                f"{where} has the pattern {pattern!r}. Write a task's name directly after the '!'."
            )
    return patterns


def _database_list(
    top: Mapping[str, object], key: str, known: Collection[str] | None
) -> tuple[str, ...]:
    raw = top.get(key)
    where = f"{_ROOT}[{key!r}]"
    may_list_all = key == "ATOMIC_DATABASES"
    example = ["default", "ledger"] if may_list_all else ["jobs"]
    rule = f"{where} must be one flat list of aliases in DATABASES, such as {example}"
    # Only the types of containers are shown: an entry of DATABASES has a password.
    if isinstance(raw, Mapping):
        advice = " To name every database, write list(DATABASES)." if may_list_all else ""
        raise SettingsError(f"{rule}, not a dict.{advice}")
    if isinstance(raw, Collection) and not isinstance(raw, str | bytes):
        for item in raw:
            if not isinstance(item, str):
                found = f"a {type(item).__name__}" if isinstance(item, Collection) else repr(item)
                raise SettingsError(f"{rule}, but it contains {found}.")
        if not isinstance(raw, set | frozenset):  # `texts` sorts those
            raw = list(raw)
    elif not isinstance(raw, str | None):
        raise SettingsError(f"{rule}, not {validators.shape(raw)}.")
    aliases = validators.texts(raw, where)
    if known is not None:
        aliases = tuple(choice("database", alias, known, where) for alias in aliases)
    return tuple(dict.fromkeys(aliases))


def _metrics_token(top: Mapping[str, object]) -> str | None:
    token = optional(top, "METRICS_TOKEN", None)
    if token is None:
        return None
    # A header cannot carry the newline that ends a secret's file.
    stripped = token.strip() if isinstance(token, str) else token
    return validators.secret(stripped, f"{_ROOT}['METRICS_TOKEN']")


def _placement(
    top: Mapping[str, object], cache_server: CacheServer | None
) -> tuple[Mapping[str, StoreSettings], str, tuple[StoreRoute, ...]]:
    """Return the stores, the alias of the default one, and the routes."""
    where = f"{_ROOT}['STORES']"
    implicit = parse_stores({DATABASE: {"BACKEND": DATABASE}}, where, None)
    listed = parse_stores(top["STORES"], where, cache_server) if "STORES" in top else implicit
    # Listing other stores must not put the data in the default database out of reach.
    is_listed = DATABASE in listed or _default_database_store(listed) is not None
    available = listed if is_listed else MappingProxyType({**listed, **implicit})
    if "STORES" in top and "DEFAULT" not in top:
        raise MissingSetting(_missing_default(listed, _default_database_store(available)))
    default = _default(top, available)
    routes = _routes(top.get("ROUTES"), available)
    named = {default, *(route.store for route in routes)}
    return (listed if named <= listed.keys() else available), default, routes


def _default_database_store(stores: Mapping[str, StoreSettings]) -> str | None:
    return next((alias for alias, store in stores.items() if store.using == "default"), None)


def _missing_default(listed: Mapping[str, StoreSettings], database: str | None) -> str:
    implied = REDIS if REDIS in listed else next(iter(listed))
    message = (
        f"{_ROOT} has 'STORES' but no 'DEFAULT'. Another default store would start counters again "
        "and leave messages behind, so Concord does not choose one. "
    )
    if database in (None, implied):
        return f"{message}Add 'DEFAULT': {implied!r}."
    return (
        f"{message}If the project has run without STORES until now, add 'DEFAULT': {database!r}. "
        f"If it has run with these STORES on Concord 0.9 or earlier, add 'DEFAULT': {implied!r}."
    )


def _default(top: Mapping[str, object], stores: Mapping[str, StoreSettings]) -> str:
    if "STORES" in top:
        typed: object = validators.text(top, "DEFAULT", DATABASE, _ROOT)
    else:
        typed = optional(top, "DEFAULT", DATABASE)
    alias = choice("store", typed, stores, f"{_ROOT}['DEFAULT']")
    if stores[alias].backend == RABBITMQ:
        raise SettingsError(
            f"{_ROOT}['DEFAULT'] names the RabbitMQ store {alias!r}, which serves queues only. "
            "Make another store the default, and use 'ROUTES' to put queues on RabbitMQ."
        )
    return alias


def _routes(raw: object, stores: Mapping[str, StoreSettings]) -> tuple[StoreRoute, ...]:
    routes = []
    rows = list(_route_rows(raw)) if isinstance(raw, Mapping) else raw
    for where, (kind, pattern, store) in validators.tuples(rows, f"{_ROOT}['ROUTES']", 3):
        singular = validators.match(kind.strip().lower().removesuffix("s"), _PRIMITIVES)
        primitive = singular or choice("primitive", kind, _PRIMITIVES, where)
        alias = choice("store", store, stores, where)
        backend = stores[alias].backend
        if backend in BACKENDS and backend not in _PRIMITIVES[primitive]:
            supported = ", ".join(_PRIMITIVES[primitive])
            raise SettingsError(
                f"{where}: a {primitive} cannot be stored in {backend}. Use one of: {supported}."
            )
        routes.append(StoreRoute(primitive=primitive, pattern=pattern, store=alias))
    return tuple(routes)


def _route_rows(routes: Mapping[object, object]) -> Iterator[tuple[object, ...]]:
    """Convert the dict form of the ROUTES setting to (primitive, pattern, store) tuples."""
    for key, value in routes.items():
        if isinstance(key, tuple):
            yield (*key, value)
        elif isinstance(value, Mapping):
            yield from ((key, pattern, store) for pattern, store in value.items())
        else:
            yield key, "*", value


def _transactions(
    table: Mapping[str, object],
    stores: Mapping[str, StoreSettings],
    default: str,
    consensus: ConsensusSettings,
) -> TransactionSettings:
    where = f"{_ROOT}['TRANSACTIONS']"
    typed = validators.text(table, "REGISTER", DATABASE, where)
    register = choice("register", typed, (DATABASE, "paxos", *stores), f"{where}['REGISTER']")
    _check_register(register, stores, consensus, f"{where}['REGISTER']")
    return TransactionSettings(
        using=validators.text(table, "USING", "default", where),
        register=register,
        mailbox=_mailbox(table, stores, default, where),
        deadline_ms=duration(table, "DEADLINE", 10, where),
        resend_after_ms=duration(table, "PATIENCE", 2, where),
        poll_ms=duration(table, "POLL", 1, where),
        arguments_bytes_max=count(table, "ARGUMENTS_BYTES_MAX", 64 * 1024, where),
        branches_per_message=count(table, "BRANCHES_PER_MESSAGE", 64, where),
        stuck_ms=duration(table, "STUCK", 30, where),
        retention_ms=duration(table, "RETENTION", RETENTION_S, where),
    )


def _check_register(
    register: str, stores: Mapping[str, StoreSettings], consensus: ConsensusSettings, where: str
) -> None:
    if register == DATABASE:
        return
    if register == "paxos":
        if not consensus.acceptors:
            raise SettingsError(
                f"{where} is 'paxos', but CONSENSUS names no ACCEPTORS. List the stores that hold "
                "the Paxos votes in CONSENSUS['ACCEPTORS']."
            )
        return
    backend = stores[register].backend
    if backend not in (DATABASE, ZOOKEEPER):
        raise SettingsError(
            f"{where}: store {register!r} is {backend}, which cannot be a register (the store "
            "of transaction outcomes) on its own. Name a database or ZooKeeper store, or use "
            "'paxos' and list stores in CONSENSUS['ACCEPTORS']."
        )


def _check_retention(settings: Settings) -> Settings:
    """Check that RETENTION is at least OP_ID_TTL and ENVELOPE_TTL, and return the settings.

    Otherwise raise SettingsError: a late message could arrive after its transaction was pruned.
    """
    retention_ms = settings.transactions.retention_ms
    needs = (
        (settings.op_id_ttl_ms, f"{_ROOT}['OP_ID_TTL']"),
        (settings.envelope_ttl_ms, f"{_ROOT}['ENVELOPE_TTL']"),
    )
    for needed_ms, what in needs:
        if retention_ms < needed_ms:
            raise SettingsError(
                f"{_ROOT}['TRANSACTIONS']['RETENTION'] ({retention_ms / 1000:g} s) is less than "
                f"{what} ({needed_ms / 1000:g} s), so a late message could arrive after its "
                "transaction was pruned. Increase RETENTION."
            )
    return settings


def _mailbox(
    table: Mapping[str, object], stores: Mapping[str, StoreSettings], default: str, where: str
) -> str | None:
    redis_stores = [alias for alias, store in stores.items() if store.backend == REDIS]
    typed = optional(table, "MAILBOX", "")
    if typed == "":
        if default in redis_stores:
            return default
        return redis_stores[0] if redis_stores else None
    if validators.is_none(typed) and typed not in redis_stores:
        return None
    return choice("Redis store", typed, redis_stores, f"{where}['MAILBOX']")


def _participants(raw: object) -> tuple[tuple[str, str], ...]:
    rows = list(raw.items()) if isinstance(raw, Mapping) else raw
    return tuple(
        (pattern, validators.node(node, where))
        for where, (pattern, node) in validators.tuples(rows, f"{_ROOT}['PARTICIPANTS']", 2)
    )


def _peers(raw: object, own: str) -> Mapping[str, Mapping[str, str]]:
    where = f"{_ROOT}['PEERS']"
    peers = validators.by_node(raw, where, own=own)
    return MappingProxyType(
        {node: validators.keys(keys, f"{where}[{node!r}]") for node, keys in peers.items()}
    )


def _locks(table: Mapping[str, object]) -> LockSettings:
    where = f"{_ROOT}['LOCKS']"
    waits_forever = validators.is_none(optional(table, "WAIT", ""))
    holds_forever = validators.is_none(optional(table, "MAX_HOLD", None))
    has_grace = not validators.is_none(optional(table, "DISCONNECT_GRACE", ""))
    locks = LockSettings(
        ttl_ms=duration(table, "TTL", 30, where),
        wait_ms=None if waits_forever else duration(table, "WAIT", 10, where, zero=True),
        max_hold_ms=None if holds_forever else duration(table, "MAX_HOLD", 0, where),
        grace_ms=duration(table, "DISCONNECT_GRACE", 2.5, where) if has_grace else None,
    )
    if locks.grace_ms is not None and locks.grace_ms < 1_000:
        raise SettingsError(
            f"{where}['DISCONNECT_GRACE'] must be at least 1 second, not "
            f"{locks.grace_ms / 1000:g}. Raise it, or write None to rely on the lease alone."
        )
    if locks.max_hold_ms is not None and locks.ttl_ms > locks.max_hold_ms:
        raise SettingsError(
            f"{where}['TTL'] ({locks.ttl_ms / 1000:g} s) is longer than 'MAX_HOLD' "
            f"({locks.max_hold_ms / 1000:g} s). A single lease cannot exceed the longest time that "
            "a lock may be held. Lower TTL or raise MAX_HOLD."
        )
    return locks


def _queues(table: Mapping[str, object]) -> QueueSettings:
    where = f"{_ROOT}['QUEUES']"
    queues = QueueSettings(
        visibility_ms=duration(table, "VISIBILITY", 30, where),
        max_attempts=count(table, "MAX_ATTEMPTS", 5, where),
        is_max_attempts_set=optional(table, "MAX_ATTEMPTS", None) is not None,
        backoff_ms=duration(table, "BACKOFF", 1, where),
        backoff_max_ms=duration(table, "BACKOFF_MAX", 600, where),
        dedup_window_ms=duration(table, "DEDUP_WINDOW", 300, where),
        body_bytes_max=count(table, "BODY_BYTES_MAX", 256 * 1024, where),
    )
    if queues.backoff_ms > queues.backoff_max_ms:
        raise SettingsError(
            f"{where}['BACKOFF'] ({queues.backoff_ms / 1000:g} s) is longer than 'BACKOFF_MAX' "
            f"({queues.backoff_max_ms / 1000:g} s). The first retry delay cannot exceed the "
            "longest one. Lower BACKOFF or raise BACKOFF_MAX."
        )
    return queues


def _consensus(
    table: Mapping[str, object], stores: Mapping[str, StoreSettings]
) -> ConsensusSettings:
    where = f"{_ROOT}['CONSENSUS']"
    aliases = tuple(
        choice("store", typed, stores, f"{where}['ACCEPTORS']")
        for typed in validators.texts(table.get("ACCEPTORS"), f"{where}['ACCEPTORS']")
    )
    alias_by_server: dict[str, str] = {}
    for alias in aliases:
        if stores[alias].backend == RABBITMQ:
            raise SettingsError(
                f"{where}['ACCEPTORS']: RabbitMQ store {alias!r} cannot be an acceptor. "
                "Acceptors store Paxos votes: use Redis, ZooKeeper or PostgreSQL."
            )
        # Two acceptors on one server would fail together, but count as two votes.
        for server in _servers(stores[alias]):
            if other := alias_by_server.get(server):
                raise SettingsError(
                    f"{where}['ACCEPTORS']: {other!r} and {alias!r} are the same server. They "
                    "would fail together but count as two Paxos votes. Give each its own server."
                )
            alias_by_server[server] = alias
    if aliases and (len(aliases) < 3 or len(aliases) % 2 == 0):
        raise SettingsError(
            f"{where}['ACCEPTORS'] must be 3, 5, 7… stores, not {len(aliases)}. Paxos needs a "
            "majority of them, so fewer than 3 tolerate no failure, and an even number tolerates "
            "no more failures than the odd number below it."
        )
    if aliases and "paxos" in stores:
        raise SettingsError(
            f"{_ROOT}['STORES']['paxos']: the name 'paxos' is reserved for the quorum of "
            "acceptors. Give the store another alias."
        )
    deadline_ms = duration(table, "DEADLINE", 2, where)
    return ConsensusSettings(acceptors=aliases, deadline_ms=deadline_ms)


def _servers(store: StoreSettings) -> set[str]:
    """Return a store's server addresses, to detect Paxos acceptors that share a server.

    For a database store, only its alias is returned. A system check compares the actual databases.
    """
    if store.backend == DATABASE:
        return {f"database {store.using}"}
    parts = split_url(f"//{store.location}" if store.backend == ZOOKEEPER else store.location)
    if parts.scheme == "unix":
        return {parts.path}
    return {host.strip().lower() for host in hosts_of(parts).split(",")}
