"""Participants that move money and leave a receipt, which shows where a transfer was applied."""

from django.db.models import F

from coordination import Context, participant
from examples.bank.models import Account, Application


def _book(using: str, gid: str, account: int, cents: int) -> None:
    assert Account.objects.using(using).filter(pk=account).update(checking=F("checking") + cents)
    Application.objects.using(using).create(gid=gid)


@participant("bank.a.book", using="bank_a")
def book_a(ctx: Context, account: int, cents: int) -> None:
    _book("bank_a", ctx.gid, account, cents)


@participant("bank.b.book", using="bank_b")
def book_b(ctx: Context, account: int, cents: int) -> None:
    _book("bank_b", ctx.gid, account, cents)
