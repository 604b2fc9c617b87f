"""A small site with every kind of record, which SQL makes older by copying its finished rows."""

from django.db import connection

from coordination import counter, lock
from coordination.django_tasks import cancel, enqueue_many
from coordination.django_tasks.follow_ups.tables import TaskGroup
from tests.support.celery_rows import store_messages
from tests.support.dashboard.history import record_history, record_incident, record_intervention
from tests.support.dashboard.secret_scene import send_secret
from tests.support.dashboard.task_results import every_status, scheduled
from tests.support.dashboard.transactions import Story, observe
from tests.support.django_tasks import follow_up_tasks

NAME = "order:7"

# table → the rows that pile up, and the columns in which their copies differ
_GROWING = {
    "concord_transaction": ("ended_at IS NOT NULL", "gid"),
    "concord_branch": ("true", "transaction_id"),
    "concord_transaction_record": ("ended_at IS NOT NULL", "gid"),
    "concord_commit_count": ("true", "name"),
    "concord_lock_record": (f"name = '{NAME}'", "key name"),
    "concord_lock_grant": (f"key LIKE '%{NAME}'", "key"),
    "concord_counter_record": (f"name = '{NAME}'", "key name counter"),
    "concord_event_row": ("object = 'transaction' AND version = 1", "name seq"),
    "concord_message_record": ("key LIKE 'database %'", "message"),
    "concord_task": ("status <> 'RUNNING'", "id"),
    "concord_celery_message": ("true", "id task_id"),
    "concord_task_group": ("true", "id"),
    "concord_task_part": ("true", "task_id"),
    "concord_incident": ("ended_at IS NOT NULL", ""),
    "concord_audit_entry": ("true", "number source"),
    "concord_failure": ("true", "name"),
}
_COLUMNS = """
SELECT attname, format_type(atttypid, NULL) FROM pg_attribute WHERE attrelid = %s::regclass
AND attnum > 0 AND NOT attisdropped AND attidentity = '' AND attgenerated = ''"""


def create_site(backend, queue_name):
    """Use every primitive once. Return the arguments of each route that shows one object."""
    _discard_dead_records()
    tasks = every_status(backend, queue_name)
    scheduled(queue_name, 1)
    _finished_group(queue_name)
    with lock(NAME, using="database"):
        counter(NAME, using="database").add(1)
    scene = send_secret()  # it also runs the observer
    observe(Story().committed())
    record_history("queues", dead=5)
    record_intervention("queue", "mails")
    for state in ("sent", "held", "failed", "succeeded"):
        (message,) = store_messages(state)
    queue = ("database", backend.queue(queue_name).name)
    return {
        "cache": ("rates",),
        "celery-task": (message.task_id,),
        "counter": ("database", NAME),
        "dead-letters": queue,
        "incident": (record_incident().id,),
        "lock": ("database", "lock", NAME),
        "message": ("database", tasks["failed"]),
        "queue": queue,
        "queue-errors": queue,
        "task-group": ("default", TaskGroup.objects.get().pk),
        "task-result": (tasks["failed"],),
        "transaction": (scene.gid,),
        "transaction-events": (scene.gid,),
        "verdict": ("atomicity",),
    }


def _finished_group(queue_name):
    part = follow_up_tasks.part.using(queue_name=queue_name)
    (result,) = enqueue_many(part, [()], then=follow_up_tasks.finish.using(queue_name=queue_name))
    cancel(result.id)


def _discard_dead_records():
    """Remove the index entries of earlier tests' rows, which would count as rows read.

    VACUUM cannot, while another test has a transaction open on the same server.
    """
    tables = [table for table in _GROWING if table.endswith(("_record", "_grant"))]
    with connection.cursor() as cursor:
        cursor.execute(f"TRUNCATE {', '.join(tables)}")


def add_copies(first, last):
    """Add the copies with these numbers, in a transaction. Copy n is two days and n minutes old."""
    with connection.cursor() as cursor:
        for table, (condition, distinct) in _GROWING.items():
            cursor.execute(
                f"CREATE TEMP TABLE IF NOT EXISTS seed_{table} ON COMMIT DROP "
                f"AS SELECT * FROM {table} WHERE {condition}"
            )
            columns = dict(cursor.execute(_COLUMNS, [table]).fetchall())
            names = ", ".join(f'"{name}"' for name in columns)
            values = ", ".join(_copy(*column, distinct.split()) for column in columns.items())
            cursor.execute(
                f"INSERT INTO {table} ({names}) "
                f"SELECT {values} FROM generate_series({first}, {last}) n, seed_{table} t"
            )
            assert cursor.rowcount, f"{table} has no row to copy"
            cursor.execute(f"ANALYZE {table}")


def _copy(name, kind, distinct):
    value = f't."{name}"'
    if name in distinct:
        return f"{value} + n * 1000" if kind == "bigint" else f"{value} || '-' || n"
    if kind == "timestamp with time zone":
        return f"{value} - interval '2 days' - n * interval '1 minute'"
    if name in ("created_us", "due_us", "ended_us"):
        return f"{value} - (2 * 1440 + n) * 60000000::bigint"
    return value
