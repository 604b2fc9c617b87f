"""A participant that runs in the Celery workers."""

from coordination import participant
from tests.support.setups.project.shop.models import Entry


@participant("remote.write", using="bank")
def write(ctx, note):
    Entry.objects.using("bank").create(note=note)
