from billing import provider
from billing.models import Charge
from coordination import Context, Saga


class ChargeCustomer(Saga):
    name = "billing.charge"
    using = "billing"
    external = True  # A rollback does not undo a charge, so compensate after a failure too.
    retry_on = (provider.Unavailable,)

    def action(self, ctx: Context, customer: str, cents: int) -> str:
        """Charge the customer and return the charge's id, or abort the order."""
        try:
            charge_id = provider.charge(customer, cents, key=ctx.branch)
        except provider.Declined as error:
            ctx.vote_no(str(error))
        Charge.objects.create(reference=charge_id, customer=customer, cents=cents)
        return charge_id

    def compensate(self, ctx: Context, customer: str, cents: int) -> None:
        """Refund the charge, even if `action` never learned its id."""
        try:
            # Repeat the request instead of looking the charge up: the first may still arrive.
            charge_id = ctx.result or provider.charge(customer, cents, key=ctx.branch)
        except provider.Declined:
            return
        provider.refund(charge_id)
        Charge.objects.update_or_create(
            reference=charge_id,
            defaults={"customer": customer, "cents": cents, "is_refunded": True},
        )
