"""One task with each kind of schedule."""

from coordination.django_tasks import periodic
from coordination.django_tasks.framework import task


@periodic(cron="0 4 * * *", timezone="Europe/Berlin")
@task
def send_report() -> None:
    pass


@periodic(every=90)
@task
def refresh_prices() -> None:
    pass


@periodic(cron="0 5 * * *", name="eu", kwargs={"region": "europe"})
@periodic(cron="0 9 * * *", name="us", kwargs={"region": "america"})
@task
def sync_stock(region: str) -> None:
    pass
