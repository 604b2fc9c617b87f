"""The table of sites on which the Celery outbox is compared with plain Celery."""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field

import celery
from kombu import Exchange, Queue


def by_name(name, **options):
    return Queue(name, Exchange(name), routing_key=name, **options)


def by_shared_exchange(name, **options):
    return Queue(name, Exchange("site"), routing_key=f"to.{name}", **options)


def by_topic(name, **options):
    return Queue(name, Exchange("site", "topic"), routing_key=f"{name}.#", **options)


def as_quorum_queue(name, **_):
    """With a topic exchange, this turns on native delayed delivery. It has no priorities."""
    return by_topic(name, queue_arguments={"x-queue-type": "quorum"})


def dead_letters_to(queue):
    return {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": queue}


@dataclass(frozen=True, kw_only=True)
class Addon:
    """A library or a feature that a site uses beside those of the usual workload."""

    module: str
    """A module of `addons`, which declares tasks on `tasks.app`, and `@step`s."""
    libraries: tuple[str, ...] = ()
    """The names to import. Without them, the site is listed as not tested."""
    queues: Mapping[str, Mapping[str, object]] = field(default_factory=dict)
    """Further queues that the app declares, with their options."""
    consumed: tuple[str, ...] = ()
    """Those of them that the worker consumes from its start."""
    foreign_queue: str = ""
    """A queue that the app does not declare, and that a worker without Concord consumes."""
    apps: tuple[str, ...] = ()
    """Further INSTALLED_APPS."""

    @property
    def path(self):
        return f"{__package__}.addons.{self.module}"


BATCHES = Addon(module="batches", libraries=("celery_batches",))
FOREIGN_QUEUE = Addon(module="foreign_queue", foreign_queue="billing")
LIMITS = Addon(
    module="limits",
    queues={
        "prices": {"max_length": 2},
        "codes": {"message_ttl": 2, "queue_arguments": dead_letters_to("parked")},
        "parked": {},
        "later": {"message_ttl": 1, "queue_arguments": dead_letters_to("due")},
        "due": {},
    },
    consumed=("prices", "codes"),
)
QUEUE_LIFETIME_S = 4
_CLASSIC_KINDS = {
    "deleted": {"auto_delete": True},
    "unused": {"expires": QUEUE_LIFETIME_S},
    "limited": {"max_length": 2},
    "stale": {"message_ttl": 2 * QUEUE_LIFETIME_S},
    "lettered": {"queue_arguments": dead_letters_to("celery")},
}
#: The tasks that a worker gives back, which it therefore receives twice.
RETURNED = "outage lettered"
CLASSIC_KINDS = Addon(module="queue_kinds", queues=_CLASSIC_KINDS, consumed=tuple(_CLASSIC_KINDS))
DELIVERY_LIMIT = Addon(
    module="queue_kinds",
    queues={"counted": {"queue_arguments": {"x-queue-type": "quorum", "x-delivery-limit": 0}}},
    consumed=("counted",),
)
OWN_STRATEGY = Addon(module="own_strategy")
POLLING = Addon(module="polling")
PURGES = Addon(module="purges", queues={"purged": {}}, consumed=("purged",))
REQUEUES = Addon(module="requeues")
UNIQUE_TASKS = Addon(module="unique_tasks", libraries=("celery_once", "celery_singleton"))


@dataclass(frozen=True, kw_only=True)
class ComparedSite:
    """One way to set Celery up. Both runs get all of it."""

    pool: str
    broker: str
    variant: str = ""
    """What sets this site apart from others with its pool and broker. It ends the test's id."""
    routing: Callable[..., Queue] = by_name
    """Declares each of the workload's queues, given its name and options."""
    settings: Mapping[str, object] = field(default_factory=dict)
    """Django settings of every process. Those of Celery begin with CELERY_."""
    worker_settings: Mapping[str, object] = field(default_factory=dict)
    """Django settings that only the worker has. Both kinds must be JSON values."""
    worker_options: tuple[str, ...] = ()
    """Options of `celery worker`, which override the usual ones."""
    addons: tuple[Addon, ...] = ()
    has_workload: bool = True
    """Without the usual workload, only the addons have steps, and the worker has no `--queues`."""
    left_out: Mapping[str, str] = field(default_factory=dict)
    """The steps that this site does not run, each with its reason."""
    long_s: float = 35
    """How long the long tasks take. The sweeper would send one again after about 25 seconds."""
    retry_s: float = 0.2
    has_observer: bool = True
    """Whether all of `concord run` runs, or only its sweeper."""
    has_outage: bool = False
    """Whether a step cuts the worker off from its database. Health then has reason to complain."""

    @property
    def name(self):
        return "-".join(filter(None, (self.pool, self.broker, self.variant)))


#: For `make test`. Its long tasks end before the sweeper could take them for lost.
QUICK = ComparedSite(pool="prefork", broker="redis", variant="quick", long_s=1, has_observer=False)

SITES = [
    ComparedSite(pool="prefork", broker="redis"),
    ComparedSite(pool="prefork", broker="rabbitmq"),
    ComparedSite(pool="threads", broker="redis"),
    ComparedSite(pool="threads", broker="rabbitmq"),
    ComparedSite(pool="solo", broker="redis"),
    ComparedSite(pool="solo", broker="rabbitmq"),
    ComparedSite(pool="gevent", broker="redis"),
    ComparedSite(pool="gevent", broker="rabbitmq"),
    ComparedSite(
        pool="prefork",
        broker="rabbitmq",
        variant="tuned",
        routing=by_shared_exchange,
        settings={"CELERY_TASK_TRACK_STARTED": True, "CELERY_TASK_COMPRESSION": "gzip"},
        worker_settings={"CELERY_WORKER_SEND_TASK_EVENTS": True},
        worker_options=("--prefetch-multiplier=1",),
    ),
]

#: The workload's long tasks would add nothing to these, except where the broker has the countdown.
ROUTED_SITES = [
    ComparedSite(
        pool="prefork",
        broker="redis",
        variant="topic",
        routing=by_topic,
        addons=(PURGES, POLLING, UNIQUE_TASKS),
        long_s=1,
    ),
    ComparedSite(
        pool="prefork",
        broker="rabbitmq",
        variant="topic",
        routing=by_topic,
        addons=(PURGES, LIMITS),
        long_s=1,
    ),
    ComparedSite(
        pool="prefork",
        broker="rabbitmq",
        variant="quorum",
        routing=as_quorum_queue,
        left_out={"priorities": "Quorum queues have no x-max-priority."},
        retry_s=1,  # Celery rejects a shorter native delay
    ),
]

#: A quorum queue changes how Celery prefetches from all queues, so it has a site of its own.
QUEUE_KIND_SITES = [
    ComparedSite(
        pool="prefork",
        broker="rabbitmq",
        variant=variant,
        has_workload=False,
        has_outage=True,
        addons=(addon,),
    )
    for variant, addon in (("classic-kinds", CLASSIC_KINDS), ("delivery-limit", DELIVERY_LIMIT))
]

#: Its messages leave their queues without reaching Concord's tracer.
UNTRACED = ComparedSite(
    pool="prefork",
    broker="redis",
    variant="untraced",
    has_workload=False,
    addons=(OWN_STRATEGY, FOREIGN_QUEUE, *([BATCHES] if celery.VERSION < (5, 7) else [])),
)

OTHER_BROKERS = [
    ComparedSite(
        pool="prefork",
        broker="redis",  # which stays unused
        variant="filesystem",
        has_workload=False,
        addons=(REQUEUES,),
        settings={
            "CELERY_BROKER_URL": "filesystem://",
            "CELERY_BROKER_TRANSPORT_OPTIONS": {"data_folder_in": ".", "data_folder_out": "."},
        },
    ),
    ComparedSite(
        pool="prefork",
        broker="redis",
        variant="prefixed",
        has_workload=False,
        addons=(REQUEUES,),
        settings={
            "CELERY_BROKER_TRANSPORT_OPTIONS": {
                "global_keyprefix": "site:",
                "priority_steps": list(range(10)),
                "sep": ":",
                "queue_order_strategy": "priority",
            }
        },
    ),
]


def site_named(name):
    sites = (QUICK, UNTRACED, *SITES, *ROUTED_SITES, *QUEUE_KIND_SITES, *OTHER_BROKERS)
    (site,) = (site for site in sites if site.name == name)
    return site
