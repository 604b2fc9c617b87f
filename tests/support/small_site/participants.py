from coordination import Saga
from tests.support.small_site.models import Effect


class Payment(Saga):
    name = "site.payment"
    using = "default"
    external = False

    def action(self, ctx):
        Effect.objects.create(kind="payment")

    def compensate(self, ctx):
        Effect.objects.create(kind="refund")
