"""The table of sites on which the Celery outbox is compared with plain Celery."""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field

from kombu import Exchange, Queue


def by_name(name, **options):
    return Queue(name, Exchange(name), routing_key=name, **options)


def by_shared_exchange(name, **options):
    return Queue(name, Exchange("site"), routing_key=f"to.{name}", **options)


@dataclass(frozen=True, kw_only=True)
class Addon:
    """A library that a site uses beside Celery."""

    library: str
    """The name to import. Without it, the site is listed as not tested."""
    module: str
    """A module that every process imports. It declares tasks on `tasks.app`, and `@step`s."""
    apps: tuple[str, ...] = ()
    """Further INSTALLED_APPS."""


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
    left_out: Mapping[str, str] = field(default_factory=dict)
    """The steps that this site does not run, each with its reason."""
    long_s: float = 35
    """How long the long tasks take. The sweeper would send one again after about 25 seconds."""
    has_observer: bool = True
    """Whether all of `concord run` runs, or only its sweeper."""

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


def site_named(name):
    (site,) = (site for site in (QUICK, *SITES) if site.name == name)
    return site
