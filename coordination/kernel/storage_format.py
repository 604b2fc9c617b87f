"""The number of the format in which this release stores its data, and the error for another one."""

from typing import Final

FORMAT: Final = 10
UNNUMBERED: Final = 9
"""Stands for every format before 10, which left no number in a store or a heartbeat."""
REASON: Final = "another storage format"


def describe_mismatch(subject: str, found: int, *, database: str) -> str:
    """Return why `subject` is refused, and the fix. `database` is the alias to migrate."""
    if found > FORMAT:
        return (
            f"{subject} has Concord's storage format {found}, and this release reads only format "
            f"{FORMAT}. Nothing was applied. Deploy the release that last ran manage.py migrate."
        )
    return (
        f"{subject} has an older storage format than {FORMAT}, which this release of Concord "
        "needs. Nothing was applied. Stop every process of the old release, and run "
        f"manage.py migrate --database={database}."
    )
