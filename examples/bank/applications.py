"""The participants that process applications for loans and cards. They move no money."""

import time

from coordination import Context, Saga, participant
from examples.bank.models import Application

SCORE_MIN = 600


class FileLoan(Saga):
    """Files a loan application, and removes it if a later step rejects the loan."""

    name = "bank.loan.file"
    using = "bank_a"
    external = False

    def action(self, ctx: Context) -> None:
        Application.objects.using(self.using).create(gid=ctx.gid)

    def compensate(self, ctx: Context) -> None:
        Application.objects.using(self.using).filter(gid=ctx.gid).delete()


class CheckCredit(Saga):
    """Rejects a customer whose credit score is too low."""

    name = "bank.loan.check_credit"
    using = "bank_b"
    external = False

    def action(self, ctx: Context, score: int) -> None:
        if score < SCORE_MIN:
            ctx.vote_no(f"credit score {score} is below {SCORE_MIN}")


# The name is outside `bank.*`, so this one runs in the caller, and does not wait for the workers.
@participant("counter_desk.file_card", using="bank_a", mode="xa")
def file_card(ctx: Context) -> None:
    """File a card application."""
    Application.objects.using("bank_a").create(gid=ctx.gid)


@participant("bank.card.register", using="bank_b", mode="xa")
def register_card(ctx: Context, outage_s: float) -> None:
    """Register a card with the card network, which is unresponsive for `outage_s` seconds."""
    time.sleep(outage_s)
    Application.objects.using("bank_b").create(gid=ctx.gid)
