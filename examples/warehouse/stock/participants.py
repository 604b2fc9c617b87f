from django.db.models import F

from coordination import Context, participant
from stock.models import Item, Order


@participant("stock.reserve", using="default")
def reserve(ctx: Context, sku: str, quantity: int) -> dict[str, int]:
    """Take items out of the available stock and return the order's id, or abort the order."""
    if quantity < 1:
        ctx.vote_no(f"quantity must be at least 1, not {quantity}")
    item = Item.objects.filter(sku=sku, available__gte=quantity)
    if not item.update(available=F("available") - quantity):
        ctx.vote_no(f"not enough {sku} in stock")
    return {"id": Order.objects.create(item_id=sku, quantity=quantity).pk}
