from django.db.models import F

from billing.models import Account
from coordination import Context, participant


@participant("billing.charge", using="billing")
def charge(ctx: Context, customer: str, cents: int) -> None:
    """Charge the customer's account, or abort the order."""
    if cents < 0:
        ctx.vote_no(f"cents must be at least 0, not {cents}")
    account = Account.objects.filter(customer=customer, cents__gte=cents)
    if not account.update(cents=F("cents") - cents):
        ctx.vote_no(f"{customer} cannot pay {cents} cents")
