"""The shop books each invoice once, even if `book` is killed in its commit."""

import signal

import pytest

from tests.support.examples.projects import ROOT, TIMEOUT_S, ExampleProject, new_database_url
from tests.support.scratch_databases import migrated_template
from tests.support.transactions.block.callers import DECIDED, UNDECIDED

SETTINGS = """
from shop.accounting_settings import *
COORDINATION["FAILPOINTS"] = True
"""
CREATE_INVOICE = """
from orders.models import Invoice, Order, Product
tea = Product.objects.create(sku="tea", cents=300)
order = Order.objects.create(customer="ada", product=tea, quantity=2, cents=600)
Invoice.objects.create(message_id="1", order=order)
"""


@pytest.mark.timeout(300)
def test_invoice_is_booked_once_after_kills_before_and_between_the_commits(tmp_path):
    (tmp_path / "killable_settings.py").write_text(SETTINGS)
    with new_database_url(migrated_template()) as orders, new_database_url() as accounting:
        shop = ExampleProject(
            "shop",
            SHOP_DATABASE_URL=orders,
            ACCOUNTING_DATABASE_URL=accounting,
            PYTHONPATH=f"{ROOT}:{tmp_path}",
            DJANGO_SETTINGS_MODULE="killable_settings",
            CONCORD_FAILPOINTS_DIR=str(tmp_path),
        )
        shop.manage("migrate")
        shop.manage("migrate", "--database", "accounting")
        shop.manage("shell", "--command", CREATE_INVOICE)
        for failpoint in (UNDECIDED, DECIDED):
            (tmp_path / f"{failpoint}.arm").write_text('{"action": "kill"}')
            with shop.running("manage.py", "book") as process:
                assert process.wait(TIMEOUT_S) == -signal.SIGKILL

        assert shop.manage("book").splitlines() == ["booked invoices: 1", "tea revenue: 600 cents"]
