from coordination import participant
from store.tasks import record


@participant("store.ship", using="bank")
def ship(ctx, order):
    record("shipment", order, "bank")
