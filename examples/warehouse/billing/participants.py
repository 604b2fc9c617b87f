from django.db.models import F

from billing.models import Account, Charge
from coordination import Context, Saga


class ChargeCustomer(Saga):
    name = "billing.charge"
    using = "billing"

    def action(self, ctx: Context, customer: str, cents: int) -> dict[str, int]:
        """Charge the customer's account and return the charge's id, or abort the order."""
        if cents < 0:
            ctx.vote_no(f"cents must be at least 0, not {cents}")
        account = Account.objects.filter(customer=customer, cents__gte=cents)
        if not account.update(cents=F("cents") - cents):
            ctx.vote_no(f"{customer} cannot pay {cents} cents")
        return {"id": Charge.objects.create(account_id=customer, cents=cents).pk}

    def compensate(self, ctx: Context, customer: str, cents: int) -> None:
        """Refund the charge that `action` returned."""
        charge = Charge.objects.get(pk=ctx.result["id"])
        Account.objects.filter(pk=charge.account_id).update(cents=F("cents") + charge.cents)
        charge.is_refunded = True
        charge.save()
