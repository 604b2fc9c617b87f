"""A declared consumer, so that `concord run` starts that role too."""

from coordination import consumer
from tests.support.setups.project.shop.models import Entry


@consumer("notes", using="database", atomic=True)
def write_to_both(message):
    for alias in ("default", "bank"):
        Entry.objects.using(alias).create(note=message.body)
