"""The shop and the warehouse, run as their READMEs say, stay consistent when workers are killed."""

from collections import Counter
from contextlib import ExitStack, contextmanager
from functools import partial
from types import SimpleNamespace

import psutil
import psycopg
import pytest

from tests.support.examples.payments import serving_provider
from tests.support.examples.projects import ROOT, ExampleProject, new_database_url
from tests.support.process_trees import arguments_of, kill_tree
from tests.support.scratch_databases import migrated_template
from tests.support.waiting import until

SHOP_WORKER = ("-m", "celery", "--app", "shop", "worker", "--concurrency", "1")
WAITING = "FROM pg_locks JOIN pg_class c ON c.oid = relation WHERE relname = '{}' AND NOT granted"
ORDERS = ("ada 1 teapot", "bob 1 tea", "ada 3 tea")
PLACE_ORDERS = """
from django.core.management import call_command
for order in {orders!r}:
    call_command("order", *order.split())
"""


@pytest.fixture
def site(own_redis):
    """Set both projects up, and yield them with the provider and the URLs of their databases."""
    with (
        new_database_url() as orders,
        new_database_url(migrated_template()) as stock,
        new_database_url() as billing,
        serving_provider() as payments,
    ):
        own_redis.enable_aof()
        redis = own_redis.url.removesuffix("/0")
        # Only the warehouse can import Concord.
        shop = ExampleProject("shop", REDIS_SERVER=redis, SHOP_DATABASE_URL=orders)
        warehouse = ExampleProject(
            "warehouse",
            REDIS_SERVER=redis,
            WAREHOUSE_DATABASE_URL=stock,
            BILLING_DATABASE_URL=billing,
            PAYMENT_PROVIDER_URL=payments.url,
            PYTHONPATH=str(ROOT),
        )
        shop.manage("migrate")
        shop.manage("loaddata", "products")
        warehouse.manage("migrate")
        warehouse.manage("migrate", "--database", "billing")
        warehouse.manage("loaddata", "items")
        yield SimpleNamespace(
            shop=shop,
            warehouse=warehouse,
            orders=orders,
            stock=stock,
            billing=billing,
            payments=payments,
        )


def query(url, sql):
    with psycopg.connect(url, autocommit=True) as connection:
        return connection.execute(sql).fetchall()


def place(site, *orders):
    site.shop.manage("shell", "--command", PLACE_ORDERS.format(orders=orders))


def states(site):
    return Counter(state for (state,) in query(site.orders, "SELECT state FROM orders_order"))


def finished(site):
    return query(site.stock, "SELECT count(ended_at) FROM concord_transaction")[0][0]


@contextmanager
def writes_blocked(url, table):
    """Block writes to a table. Those that wait at the end are never executed."""
    with psycopg.connect(url) as connection:
        connection.execute(f"LOCK TABLE {table} IN SHARE MODE")
        yield
        query(url, f"SELECT pg_terminate_backend(pid, 30000) {WAITING.format(table)}")


def wait_for_blocked_write(url, table):
    until(
        lambda: query(url, f"SELECT pid {WAITING.format(table)}"),
        "a worker is writing",
        within_s=120,
    )


def prepare_worker(supervisor):
    children = psutil.Process(supervisor.pid).children()
    return next(each for each in children if "prepare" in " ".join(arguments_of(each)))


def assert_charges_are_recorded(site):
    recorded = query(site.billing, "SELECT reference, is_refunded FROM billing_charge")
    charges = site.payments.provider.charges
    assert sorted(recorded) == sorted((key, charges[key]["is_refunded"]) for key in charges)


def abort_open_order(site):
    """Abort the undecided order, repair the provider's network, and wait for the compensation."""
    unfinished = "SELECT gid FROM concord_transaction WHERE ended_at IS NULL"
    ((gid,),) = query(site.stock, unfinished)
    # The stock may stay locked until the refund, which the command reports with 1.
    resolve = partial(site.warehouse.manage, "concord", "resolve", statuses=(0, 1))
    resolve(gid, "--abort", "--reason", "no reply arrives")
    site.payments.repair()
    resolve("--retry-all", "--reason", "the provider is back")
    until(lambda: not query(site.stock, unfinished), "the order is compensated", within_s=120)


def assert_consistent(site, report):
    """Assert that stock, money, invoices and counters reflect exactly the confirmed orders."""
    confirmed = query(
        site.orders,
        "SELECT id, customer, product_id, quantity, cents FROM orders_order "
        "WHERE state = 'confirmed'",
    )
    sold, spent = Counter(), Counter()
    for _, customer, sku, quantity, cents in confirmed:
        sold[sku] += quantity
        spent[customer] += cents

    stock = dict(query(site.stock, "SELECT sku, available FROM stock_item"))
    assert stock == {"tea": 100 - sold["tea"], "teapot": 3 - sold["teapot"]}
    money = site.payments.provider.balances
    assert money == {"ada": 50_000 - spent["ada"], "bob": 1_000 - spent["bob"]}
    assert len(site.payments.charges(is_refunded=False)) == len(confirmed)
    assert site.payments.charges(is_refunded=True)
    assert_charges_are_recorded(site)
    numbered = "SELECT number, product_id, quantity FROM orders_order WHERE state = 'confirmed'"
    reserved = query(site.stock, "SELECT id, item_id, quantity FROM stock_order")
    assert sorted(query(site.orders, numbered)) == sorted(reserved)
    invoices = query(site.orders, "SELECT order_id FROM orders_invoice")
    assert sorted(invoices) == sorted(row[:1] for row in confirmed)
    assert report[-2:] == [f"tea sold: {sold['tea']}", f"teapot sold: {sold['teapot']}"]


@pytest.mark.timeout(600)
def test_orders_stay_consistent_when_a_worker_is_killed_on_each_side(site):
    with ExitStack() as stack:
        supervisor = stack.enter_context(site.warehouse.running("manage.py", "concord", "run"))
        shop_worker = stack.enter_context(site.shop.running(*SHOP_WORKER))
        place(site, "ada 2 tea", "bob 1 teapot", "ada 4 teapot")
        until(lambda: not states(site)["pending"], "the callbacks arrive", within_s=120)
        outcomes = query(site.orders, "SELECT state, reason FROM orders_order")
        assert {(state, reason.rpartition(": ")[2]) for state, reason in outcomes} == {
            ("confirmed", ""),
            ("rejected", "bob cannot pay 2500 cents"),
            ("rejected", "not enough teapot in stock"),
        }

        with ExitStack() as shop_blocked:
            with writes_blocked(site.stock, "stock_item"):
                # Fewer orders than worker processes, so that one is free to resume the first order.
                place(site, *ORDERS)
                shop_blocked.enter_context(writes_blocked(site.orders, "orders_order"))
                # The worker has committed an order's charge, and is about to reserve its stock.
                wait_for_blocked_write(site.stock, "stock_item")
                kill_tree(prepare_worker(supervisor).pid)
            # The worker has acked a callback, so the broker will not deliver it again.
            wait_for_blocked_write(site.orders, "orders_order")
            kill_tree(shop_worker.pid)
        stack.enter_context(site.shop.running(*SHOP_WORKER))
        until(lambda: finished(site) == 6, "the interrupted transactions finish", within_s=120)
        place(site, *ORDERS * 3)

        until(lambda: finished(site) == 15, "all transactions finish", within_s=120)
        assert states(site)["pending"] > 0
        report = site.shop.manage("sync").splitlines()

        assert states(site).keys() == {"confirmed", "rejected"}
        assert states(site)["confirmed"] > 1
        assert_consistent(site, report)
    assert supervisor.returncode == 0


@pytest.mark.timeout(600)
def test_aborted_order_is_refunded_after_a_lost_reply_or_a_late_request(site):
    payments = site.payments
    with site.warehouse.running("manage.py", "concord", "run"):
        payments.loss = 1
        place(site, "ada 1 tea")
        until(lambda: payments.provider.charges, "the provider has charged", within_s=120)
        abort_open_order(site)

        payments.is_delaying = True
        place(site, "ada 2 tea")
        until(lambda: payments.delayed, "a request is on its way", within_s=120)
        abort_open_order(site)
        payments.deliver()

    assert len(payments.charges(is_refunded=True)) == 2
    assert payments.provider.balances["ada"] == 50_000
    assert_charges_are_recorded(site)


def test_declared_consumer_creates_the_invoice(site):
    place(site, "ada 2 tea")
    site.shop._options["env"]["PYTHONPATH"] = str(ROOT)
    settings = "--settings=shop.consumer_settings"
    site.shop.manage("migrate", settings)
    with (
        site.warehouse.running("manage.py", "concord", "run"),
        site.shop.running("manage.py", "concord", "run", "--only=consume", settings),
    ):
        invoices = until(
            lambda: query(site.orders, "SELECT order_id FROM orders_invoice"), within_s=120
        )
    assert invoices == query(site.orders, "SELECT id FROM orders_order")
