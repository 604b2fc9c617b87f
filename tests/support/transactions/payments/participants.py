"""Steps that pay at the provider, and the step that places the order.

Each also books the amount in a ledger. An undo takes the amount from `ctx.result`, so the ledger
balances only if there is a result exactly when the action's transaction has committed.
"""

from coordination import TCC, Saga
from coordination.failpoints import hit
from tests.support.transactions.ledger import move
from tests.support.transactions.payments.provider import running_action, send


def pay(ctx, verb, terminal, account, cents):
    with running_action(ctx, terminal):
        move("bank_b", account, cents)
        send(ctx, terminal, verb)
        hit("provider.paid")
    return cents


def refund(ctx, terminal, account):
    move("bank_b", account, -(ctx.result or 0))
    send(ctx, terminal, "refund")
    hit("provider.refunded")


class FinalCharge(Saga):
    name = "payments.final_charge"
    using = "bank_b"
    external = True
    retry_on = (OSError,)

    def action(self, ctx, terminal, account, cents):
        return pay(ctx, "charge", terminal, account, cents)


class Charge(FinalCharge):
    name = "payments.charge"

    def compensate(self, ctx, terminal, account, cents):
        refund(ctx, terminal, account)


class Authorization(TCC):
    name = "payments.authorization"
    using = "bank_b"
    external = True
    retry_on = (OSError,)

    def reserve(self, ctx, terminal, account, cents):
        return pay(ctx, "authorize", terminal, account, cents)

    def confirm(self, ctx, terminal, account, cents):
        send(ctx, terminal, "capture")
        hit("provider.captured")

    def cancel(self, ctx, terminal, account, cents):
        refund(ctx, terminal, account)


class PlainFinalCharge(FinalCharge):
    name = "payments.plain.final_charge"
    external = False


class PlainCharge(Charge):
    name = "payments.plain.charge"
    external = False


class PlainAuthorization(Authorization):
    name = "payments.plain.authorization"
    external = False


class Order(Saga):
    name = "payments.order"
    using = "bank_a"
    external = False

    def action(self, ctx, account, cents, is_sold_out=False):
        move(self.using, account, -cents)
        if is_sold_out:
            ctx.vote_no("sold out")

    def compensate(self, ctx, account, cents, is_sold_out=False):
        move(self.using, account, cents)
