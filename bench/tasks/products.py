"""How to install and run each product."""

from dataclasses import dataclass, replace


@dataclass(frozen=True, slots=True, kw_only=True)
class Product:
    """A job queue. The commands are arguments of `python -m`."""

    job: str
    worker: str
    finished: str
    """A query for the number of jobs whose success is committed."""
    apps: str = ""
    backend: str = ""
    install: str = "django migrate"


CONCORD, ATOMIC, OWN_ATOMIC = "Concord", "consumer, atomic=True", "consumer, own atomic()"
PROCRASTINATE, PGQUEUER = "Procrastinate", "pgqueuer"
GROUP = "Concord, with then="
FLOOR = "hand-written queue"
_UNACKED = "(SELECT count(*) FROM concord_queue_message)"
_CONSUME = "django concord consume jobs --handler bench.tasks.project.consumer_job"
_CONSUMER = Product(
    job="consumer_job",
    worker=f"{_CONSUME}.insert --atomic",
    finished=f"SELECT count(*) - {_UNACKED} FROM effects",
    apps="coordination",
)
PRODUCTS = {
    CONCORD: Product(
        job="django_job",
        worker="django concord run-tasks",
        finished=f"SELECT count(*) - {_UNACKED} FROM concord_task WHERE status = 'SUCCESSFUL'",
        apps="coordination",
        backend="coordination.django_tasks.QueueBackend",
    ),
    PROCRASTINATE: Product(
        job="procrastinate_job",
        worker="django procrastinate worker --concurrency 4",
        finished="SELECT count(*) FROM procrastinate_jobs WHERE status = 'succeeded'",
        apps="procrastinate.contrib.django",
    ),
    "django-tasks-db": Product(
        job="django_job",
        worker="django db_worker --no-startup-delay --verbosity 0",
        finished="SELECT count(finished_at) FROM django_tasks_database_dbtaskresult",
        apps="django_tasks_db",
        backend="django_tasks_db.DatabaseBackend",
    ),
    PGQUEUER: Product(
        job="pgqueuer_job",
        worker="bench.tasks.project.pgqueuer_job",
        finished="SELECT count(*) FROM pgqueuer_log WHERE status = 'successful'",
        install="pgqueuer install",
    ),
    FLOOR: Product(
        job="floor_job",
        worker="bench.tasks.project.floor_job",
        finished="SELECT count(finished_at) FROM bench_job",
        install="bench.floor_tables",
    ),
    ATOMIC: _CONSUMER,
    OWN_ATOMIC: replace(_CONSUMER, worker=f"{_CONSUME}.insert_in_atomic"),
}
_PARTS = "SELECT count(*) FROM concord_task WHERE status = 'SUCCESSFUL' AND call ? 'group'"
_HAS_FINISHED = "NOT EXISTS (SELECT FROM concord_task_group WHERE finished_at IS NULL)"
VARIANTS = {
    GROUP: replace(PRODUCTS[CONCORD], job="group_job", finished=f"{_PARTS} AND {_HAS_FINISHED}")
}
"""The ways to use a product that only some workloads measure."""
