from django.db import connections

from coordination import Saga, participant
from tests.support.drills.switches import hang_while, is_on

for alias in ("default", "bank"):

    @participant(f"drill.{alias}", using=alias)
    def step(ctx, fails=False, is_transfer=False, alias=alias):
        if is_transfer:
            with connections[alias].cursor() as cursor:
                cursor.execute("CREATE TABLE entry ()")  # a branch without a write is not prepared
        if is_transfer and alias == "default":
            hang_while("vote")
        if fails:
            raise KeyError("account")


@participant("peer.ship", using="default")
def ship(ctx):
    pass


@participant("depot.pick", using="default")
def pick(ctx):
    pass


class Reservation(Saga):
    name = "drill.reserve"
    using = "default"
    external = False

    def action(self, ctx, fails=False):
        if fails:
            ctx.vote_no("sold out")

    def compensate(self, ctx, fails=False):
        if is_on("compensation"):
            raise ConnectionError("refused")
