"""Every action at every entry point, for every group and permission.

The routes and admin actions are discovered, so a new one fails here until it is in the tables.
"""

from contextlib import suppress

import pytest
from celery import current_app
from django.contrib import admin
from django.contrib.admin.utils import quote
from django.contrib.auth.models import Group, Permission, User
from django.core.cache import caches as django_caches
from django.core.management import CommandError, call_command
from django.test import Client
from django.urls import reverse

from coordination import distributed_transaction
from coordination.django_tasks.schedule import declarations
from coordination.django_tasks.schedule.tables import ScheduleRow
from coordination.django_tasks.tables import TaskRow
from coordination.locks import tasks as lock_tasks
from coordination.queues.app_modules import TASK_MODULES
from coordination.security.audit.actions import Action
from coordination.security.audit.groups import GROUPS
from coordination.security.audit.permissions import ACTION_PERMISSIONS
from coordination.security.audit.tables import AuditEntry
from coordination.transactions import tasks as transaction_tasks
from coordination.transactions.stores.tables import Transaction
from dashboard import urls
from tests.support.audit_log import outcomes
from tests.support.caches.audit import entry as cache_entry
from tests.support.celery_rows import store_messages
from tests.support.dashboard import caches, counters, locks, queues
from tests.support.dashboard.users import signed_in
from tests.support.databases import WITH_LEDGERS
from tests.support.django_tasks.task_bodies import add
from tests.support.security.signed_calls import SIGNING, sign

pytestmark = WITH_LEDGERS
REASON, ADDRESS, NAME = "the incident is OPS-4410", "192.0.2.7", "entry-points"
OPERATOR, RESOLVER = "concord_operator", "concord_resolver"

# action → the permission and the groups that allow it
ALLOWED = {
    "revoke_lock": {"revoke_lock", OPERATOR},
    "force_release_lock": {"force_release_lock", OPERATOR},
    "adjust_counter": {"adjust_counter", OPERATOR},
    "delete_counter": {"delete_counter", OPERATOR},
    "reset_counter": {"reset_counter", OPERATOR},
    "pause_queue": {"pause_queue", OPERATOR},
    "resume_queue": {"pause_queue", OPERATOR},
    "redrive_queue": {"redrive_queue", OPERATOR},
    "requeue_message": {"redrive_queue", OPERATOR},
    "move_queue": {"move_message", OPERATOR},
    "move_message": {"move_message", OPERATOR},
    "purge_queue": {"purge_queue", OPERATOR},
    "discard_message": {"purge_queue", OPERATOR},
    "stop_bulk": {"control_bulk_operation", OPERATOR},
    "resume_bulk": {"control_bulk_operation", OPERATOR},
    "invalidate_cache": {"invalidate_cache", OPERATOR},
    "flush_cache": {"flush_cache", OPERATOR},
    "migrate_cache_key": {"migrate_cache_key", OPERATOR},
    "drain_cache_node": {"migrate_cache_key", OPERATOR},
    "retry_transaction": {"retry_transaction", OPERATOR, RESOLVER},
    "retry_all_transactions": {"retry_transaction", OPERATOR, RESOLVER},
    "resolve_transaction": {"resolve_transaction", RESOLVER},
    "mark_done_by_hand": {"resolve_transaction", RESOLVER},
    "acknowledge_transaction": {"acknowledge_violation", RESOLVER},
    "acknowledge_violation": {"acknowledge_violation", RESOLVER},
    "acknowledge_loss": {"acknowledge_violation", RESOLVER},
    "cancel_task": {"cancel_task", OPERATOR},
    "stop_task": {"stop_task", OPERATOR},
    "retry_task": {"retry_task", OPERATOR},
    "run_task_now": {"retry_task", OPERATOR},
    "resend_celery_task": {"retry_task", OPERATOR},
    "discard_celery_task": {"cancel_task", OPERATOR},
    "run_schedule": {"run_schedule", OPERATOR},
    "pause_schedule": {"pause_schedule", OPERATOR},
    "resume_schedule": {"pause_schedule", OPERATOR},
    "dismiss_beat": {"pause_schedule", OPERATOR},
    "view_payload": {"view_payload"},
}
NAMED = sorted(set().union(*ALLOWED.values()) - set(GROUPS))

# A route or an admin action, with the form's `verb` after a space → the action
ROUTES = {
    "lock-ask": "revoke_lock",
    "locks-ask": "revoke_lock",
    "lock-force": "force_release_lock",
    "counter-adjust": "adjust_counter",
    "counter-delete": "delete_counter",
    "counter-reset": "reset_counter",
    "queue-pause": "pause_queue",
    "queue-resume": "resume_queue",
    "queue-go-on": "resume_bulk",
    "queue-stop": "stop_bulk",
    **{
        route: f"{verb}_queue"
        for verb in ("redrive", "move", "purge")
        for route in (f"queue-{verb}", f"queue-confirm {verb}", f"queue-apply {verb}")
    },
    "message-requeue": "requeue_message",
    "message-transfer": "move_message",
    "message-discard": "discard_message",
    "cache-invalidate": "invalidate_cache",
    "cache-flush": "flush_cache",
    "cache-migrate": "migrate_cache_key",
    "cache-drain": "drain_cache_node",
    "transaction-retry": "retry_transaction",
    "transactions-retry": "retry_transaction",
    "transaction-retry-all": "retry_all_transactions",
    "transaction-done-by-hand": "mark_done_by_hand",
    "transaction-resolve": "resolve_transaction",
    "transaction-acknowledge": "acknowledge_transaction",
    "verdict-acknowledge": "acknowledge_violation",
    "loss-acknowledge": "acknowledge_loss",
    "tasks-cancel": "cancel_task",
    "tasks-confirm-cancel": "cancel_task",
    "tasks-stop": "stop_task",
    "tasks-confirm-stop": "stop_task",
    "tasks-retry": "retry_task",
    "tasks-confirm-retry": "retry_task",
    "celery-resend": "resend_celery_task",
    "tasks-confirm-resend": "resend_celery_task",
    "celery-discard": "discard_celery_task",
    "tasks-confirm-discard": "discard_celery_task",
    "tasks-run": "run_task_now",
    "tasks-confirm-run": "run_task_now",
    "schedule-run": "run_schedule",
    "schedule-pause": "pause_schedule",
    "schedule-resume": "resume_schedule",
    "beat-dismiss": "dismiss_beat",
    "reveal": "view_payload",
}
POSTS_WITHOUT_EFFECT = {
    "login",
    "logout",
    "language",
    "verdicts",
    "queue-export",
    # A POST to a list exports the selected rows.
    "locks",
    "counters",
    "queues",
    "caches",
    "transactions",
    "incidents",
    "interventions",
    "task-results",
    "celery-tasks",
}
ADMIN_ACTIONS = {
    "lockrecord request_revoke": "revoke_lock",
    "lockrecord force_release": "force_release_lock",
    "counterrecord adjust": "adjust_counter",
    "counterrecord delete_counter": "delete_counter",
    "counterrecord reset": "reset_counter",
    "queuerecord pause": "pause_queue",
    "queuerecord resume": "resume_queue",
    "queuerecord redrive": "redrive_queue",
    "queuerecord purge": "purge_queue",
    "queuerecord purge_dead_letters": "purge_queue",
    "messagerecord requeue": "requeue_message",
    "messagerecord discard": "discard_message",
    "taskrow cancel": "cancel_task",
    "taskrow stop": "stop_task",
    "taskrow retry": "retry_task",
    "celerymessage send_again": "resend_celery_task",
    "celerymessage discard": "discard_celery_task",
    "taskrow run_now": "run_task_now",
    "schedulerow pause": "pause_schedule",
    "schedulerow resume": "resume_schedule",
    "cacherecord invalidate": "invalidate_cache",
    "cacherecord flush": "flush_cache",
    "cacherecord migrate": "migrate_cache_key",
    "cacherecord drain": "drain_cache_node",
    "transaction retry_now": "retry_transaction",
    "transaction abort_in_doubt": "resolve_transaction",
    "transaction commit_in_doubt": "resolve_transaction",
    "transaction done_by_hand": "mark_done_by_hand",
    "transaction acknowledge": "acknowledge_transaction",
}


@pytest.fixture
def rows(backend, monkeypatch):
    """Create a row of each model that has actions, and return them by model name."""
    tx = distributed_transaction("stuck", deadline=600, wait=False)
    tx.enlist("bank.a.deposit", account=2, cents=1)
    tx.enlist("bank.b.deposit", account=1, cents=1)
    tx.submit()
    lock, queue = locks.record(NAME, store="database"), queues.record(NAME, store="database")
    lock.save()
    made = [lock, queue, queues.message(queue, "waiting", source=NAME), caches.record(NAME)]
    made += [counters.record(NAME, 1, store="database"), Transaction.objects.get(gid=tx.gid)]
    backend("database")
    made.append(TaskRow.objects.get(pk=add.enqueue().id))
    made += store_messages("held")
    TASK_MODULES.load()
    monkeypatch.setattr(declarations, "_declared", {})
    declarations.periodic(every=60)(add)
    made.append(ScheduleRow.objects.create(name=add.module_path, next_run_us=1))
    return {row._meta.model_name: row for row in made}


def client_with(*names):
    """Sign in a staff user who has these permissions, or is in this group."""
    user = User.objects.create(username="ada", is_staff=True)
    permissions = Permission.objects.filter(content_type__app_label="coordination")
    if names and names[0] in GROUPS:  # the tests' cleanup deletes the groups of `migrate`
        group, _created = Group.objects.get_or_create(name=names[0])
        group.permissions.set(permissions.filter(codename__in=GROUPS[group.name]))
        user.groups.add(group)
    else:
        user.user_permissions.set([permissions.get(codename=each) for each in set(names)])
    return signed_in(user)


def route_url(pattern, rows):
    values = {
        "store": "database",
        "kind": "lock",
        "gid": rows["transaction"].gid,
        "message_id": rows["messagerecord"].message,
        "incident_id": 1,
    }
    arguments = {name: values.get(name, NAME) for name in pattern.pattern.regex.groupindex}
    return reverse(f"dashboard:{pattern.name}", kwargs=arguments)


def requests(rows):
    """Yield the name, entry point, action, URL and form of each action of the pages."""
    gid, lock = rows["transaction"].gid, rows["lockrecord"].key
    form = {"reason": REASON, "confirm": "1", "amount": 1, "key": "k", "queue": NAME, "to": "other"}
    form |= {"tokens": 1, "value": 1, "shown": 1, "consuming": 1, "scope": "messages"}
    special = {
        "locks-ask": {"id": lock, "holders": f'{{"{lock}": "1"}}'},
        "transactions-retry": {"id": gid},
        "transaction-resolve": {"outcome": "aborted", "confirm": gid[-6:]},
        "transaction-done-by-hand": {"branch": 1, "confirm": gid[-6:]},
        "tasks-cancel": {"ids": rows["taskrow"].pk},
        "tasks-stop": {"ids": rows["taskrow"].pk},
        "tasks-retry": {"ids": rows["taskrow"].pk},
        "celery-resend": {"ids": rows["celerymessage"].pk},
        "celery-discard": {"ids": rows["celerymessage"].pk},
        "tasks-run": {"ids": rows["taskrow"].pk},
        "reveal": {"name": lock},
    }
    patterns = {each.name: each for each in urls.urlpatterns}
    for name, action in ROUTES.items():
        route, _space, verb = name.partition(" ")
        data = form | {"verb": verb} | special.get(route, {})
        yield name, "dashboard", action, route_url(patterns[route], rows), data
    for name, action in ADMIN_ACTIONS.items():
        model, admin_action = name.split()
        key = rows[model].pk
        data = form | {"action": admin_action, "_selected_action": key, "confirmed": 1}
        data |= {f"shown:{key}": "1,op", f"shown_count:{key}": 1, f"branch:{key}": 1}
        yield name, "admin", action, reverse(f"admin:coordination_{model}_changelist"), data
    url = reverse("admin:coordination_lockrecord_change", args=[quote(lock)])
    yield "lockrecord reveal", "admin", "view_payload", url, form | {"_reveal": 1}


def check_every_action(client, rows, *, allowed, cause="You need the permission"):
    """Post each action. Exactly the `allowed` ones must run, and all must be in the audit log."""
    entries = AuditEntry.objects.filter(intent=None).order_by("number")
    last = 0
    for name, entry_point, action, url, data in requests(rows):
        response = client.post(url, data, REMOTE_ADDR=ADDRESS, HTTP_X_FORWARDED_FOR="192.0.2.99")
        client.cookies.pop("messages", None)
        assert (response.status_code != 403) == (action in allowed), name
        if action in allowed and "-confirm" in name:
            continue  # only a preview
        found = list(entries.filter(number__gt=last))
        assert len(found) == 1, name
        entry, last = found[0], found[0].number
        recorded = (entry.action, entry.actor, entry.entry_point, entry.address)
        assert recorded == (action, "ada", entry_point, ADDRESS), name
        if action in allowed:
            assert entry.status == "started", (name, entry.error)
        else:
            assert (entry.status, entry.reason) == ("refused", REASON), name
            assert cause in entry.error, name


def allowed_for(name):
    return {action for action, holders in ALLOWED.items() if name in holders}


def test_every_action_has_a_permission():
    assert set(ACTION_PERMISSIONS) == set(Action)


def test_every_route_that_accepts_a_post_is_in_the_table(rows):
    client, accepting = client_with("view_dashboard"), set()
    for pattern in urls.urlpatterns:
        route = pattern.name.removesuffix("-odd")
        if route not in POSTS_WITHOUT_EFFECT:
            status = client.post(route_url(pattern, rows), {"verb": "purge"}).status_code
            assert status in {403, 405}, f"{pattern.name} accepts a viewer's POST"
            accepting |= {route} if status == 403 else set()

    assert accepting == {name.split()[0] for name in ROUTES}


def test_every_admin_action_is_in_the_table_and_no_row_can_be_edited(rf):
    request, found = rf.get("/"), set()
    request.user = User.objects.create(username="root", is_superuser=True)
    for model, page in admin.site._registry.items():
        if model._meta.app_label == "coordination":
            found |= {f"{model._meta.model_name} {name}" for name in page.get_actions(request)}
            checks = (page.has_add_permission, page.has_change_permission)
            assert not any(may(request) for may in (*checks, page.has_delete_permission))

    assert found == set(ADMIN_ACTIONS)


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("group", GROUPS)
def test_group(rows, group):
    check_every_action(client_with(group), rows, allowed=allowed_for(group))


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("codename", NAMED)
def test_named_permission(rows, codename):
    check_every_action(client_with(codename, "view_dashboard"), rows, allowed=allowed_for(codename))


def test_user_without_permissions(rows):
    check_every_action(client_with(), rows, allowed=())


def test_actions_also_need_the_permission_to_view(rows):
    check_every_action(client_with(*NAMED), rows, allowed=())


def test_anonymous_user_is_sent_to_the_login_page(rows):
    for name, _entry_point, _action, url, data in requests(rows):
        assert "/login/?next=" in Client().post(url, data)["Location"], name

    assert not AuditEntry.objects.exists()


def test_read_only_refuses_a_superuser(rows, settings):
    settings.COORDINATION = settings.COORDINATION | {"READ_ONLY": True}
    root = User.objects.create(username="ada", is_staff=True, is_superuser=True)

    check_every_action(signed_in(root), rows, allowed={"view_payload"}, cause="read-only")


@pytest.fixture
def write_back_cache(settings):
    options = {"SOURCE": "tests.support.shop.sources.Sink"}
    stock = cache_entry(BACKEND="coordination.caches.WriteBackCache", OPTIONS=options)
    settings.CACHES = {**settings.CACHES, "stock": stock}
    yield "stock"
    django_caches["stock"].tiers.close()


@pytest.mark.parametrize("read_only", [False, True])
def test_commands_and_tasks_are_recorded_and_obey_read_only(
    rows, settings, read_only, write_back_cache, servers_of_quorum, elect
):
    elect(servers_of_quorum.stores(), bootstrapped=False)
    settings.COORDINATION = settings.COORDINATION | {"READ_ONLY": read_only, "SIGNING": SIGNING}
    gid = rows["transaction"].gid
    commands = {
        "retry_transaction": ("resolve", gid, "--retry"),
        "retry_all_transactions": ("resolve", "--retry-all"),
        "resolve_transaction": ("resolve", gid, "--abort"),
        "acknowledge_transaction": ("resolve", gid, "--acknowledge"),
        "mark_done_by_hand": ("resolve", gid, "--done-by-hand", "1"),
        "resolve_orphan": ("resolve", "bank-lost", "--orphan", "--abort"),
        "move_locks": ("move", "lock", NAME, "--to", "redis", "--from", "redis"),
        "flush_cache": ("flush", write_back_cache, "--once"),
        "bootstrap_acceptors": ("acceptors", "--bootstrap"),
        "retire_acceptor": ("acceptors", "--retire", "two"),
        "admit_acceptor": ("acceptors", "--admit", "two"),
        "forget_registers": ("acceptors", "--forget-before", "1"),
    }
    for arguments in commands.values():
        with suppress(CommandError):
            call_command("concord", *arguments, "--reason", REASON)
    lock_tasks.force_release.apply(kwargs={"name": NAME, "actor": "ada", "reason": REASON})
    cancel = sign("transaction.cancel", {"gid": gid, "reason": REASON}, "ops")
    task = current_app.tasks[transaction_tasks.cancel.name]
    task.apply(kwargs=cancel["kwargs"], task_id=cancel["task_id"])

    entries = outcomes()
    assert [(each.entry_point, each.action) for each in entries] == [
        *(("command", action) for action in commands),
        ("task", "force_release_lock"),
        ("task", "resolve_transaction"),
    ]
    assert {("read-only" in each.error, each.reason) for each in entries} == {(read_only, REASON)}
    assert {*commands, *ALLOWED} == set(Action)
