"""The progress that a running task reports."""

from dataclasses import dataclass

from coordination.django_tasks.tables import TaskRow


@dataclass(frozen=True, slots=True, kw_only=True)
class TaskProgress:
    """What a task has last passed to `report_progress()`."""

    done: float
    total: float | None
    note: str


def of_row(row: TaskRow) -> TaskProgress | None:
    """Return the progress that a row has, if any."""
    stored = row.progress
    if stored is None:
        return None
    return TaskProgress(done=stored["done"], total=stored["total"], note=stored["note"])
