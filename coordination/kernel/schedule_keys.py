"""The key of a periodic task's schedule: `shop.tasks.send_report`, or with a name `...:eu`."""


def key_of(path: str, name: str | None) -> str:
    """Return the key of a schedule of the task with this dotted path."""
    return path if name is None else f"{path}:{name}"


def task_path(key: str) -> str:
    """Return the dotted path of a schedule's task."""
    return key.partition(":")[0]
