"""Participants that add an entry, so that a step can see what was committed."""

from django.db import connection

from coordination import Saga, participant
from tests.support.setups.project.shop.models import Entry

# With another default database, the checks would reject these participants.
if connection.vendor == "postgresql":

    @participant("shop.write", using="default")
    def write(ctx, note):
        Entry.objects.create(note=note)

    @participant("shop.vote_no", using="default")
    def vote_no(ctx):
        ctx.vote_no("out of stock")

    class Step(Saga):
        name = "shop.step"
        using = "default"
        external = False

        def action(self, ctx, note):
            Entry.objects.create(note=note)

        def compensate(self, ctx, note):
            Entry.objects.filter(note=note).update(note=f"{note}.undone")
