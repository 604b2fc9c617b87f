"""Makes every Celery beat report, also one that is embedded in a worker."""

from typing import Any

from celery.signals import beat_init


@beat_init.connect(dispatch_uid=__name__)
def _on_beat_init(sender: Any, **_: Any) -> None:
    # Imported here so that processes other than beats do not load it.
    from coordination.workers.beat_reports import reporter, repository

    if repository.is_supported():
        reporter.watch(sender.scheduler)
