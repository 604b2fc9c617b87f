"""Which processes `concord run` chooses, and how it reads its options."""

import sys
from dataclasses import replace
from types import SimpleNamespace

import pytest
from django.core.management import CommandError, call_command

from coordination.caches import WriteBackCache
from coordination.management.commands.concord import Command
from coordination.workers.supervisor import project
from coordination.workers.supervisor.roles import ProjectFacts, Role, plan
from coordination.workers.supervisor.supervision import restart_delay_s

SQLITE = ProjectFacts(node="shop")
POSTGRESQL = replace(SQLITE, has_postgresql=True)
BROKER = replace(POSTGRESQL, has_broker=True)


class ProjectsCache(WriteBackCache):
    pass


def arguments(facts, **options):
    chosen = plan(facts, instance="x", **options)
    return {each.name: " ".join(each.arguments) for each in chosen.processes}


@pytest.mark.parametrize(
    ("facts", "names"),
    [
        (SQLITE, "sweep"),
        (replace(SQLITE, has_broker=True), "call sweep"),
        (replace(SQLITE, has_broker=True, has_peers=True), "prepare finish call sweep"),
        (POSTGRESQL, "sweep observe"),
        (BROKER, "prepare finish call sweep observe"),
        (replace(SQLITE, has_write_back_cache=True), "sweep flush"),
        (replace(SQLITE, task_queues={"default": ["a"], "b": ["b"]}), "sweep tasks tasks.b"),
    ],
)
def test_settings_determine_the_processes_and_every_other_role_has_a_reason(facts, names):
    chosen = plan(facts, instance="x")

    assert [each.name for each in chosen.processes] == names.split()
    assert set(chosen.skipped) == set(Role) - set(names.split())


@pytest.mark.parametrize(
    ("facts", "options", "names"),
    [
        ({}, {}, "prepare finish call"),
        ({"has_worker_participants": True}, {}, "call"),
        ({"has_peers": True, "has_callers": True}, {}, ""),
        ({"has_celery_tasks": True}, {}, "prepare finish"),
        ({"has_celery_app": True, "has_celery_tasks": True}, {}, "prepare finish call"),
        ({"has_celery_app": True, "default_queue": "shop.call"}, {}, "prepare finish"),
        ({}, {"extra_queues": ["mail"]}, "prepare finish"),
        ({}, {"only": [Role.FINISH]}, ""),
    ],
)
def test_workers_that_nothing_calls_for_wait_on_standby(facts, options, names):
    chosen = plan(replace(BROKER, **facts), instance="x", **options)

    assert [each.name for each in chosen.processes if each.waiting] == names.split()
    assert chosen.standby_host == (Role.SWEEP if names else None)


def test_waiting_workers_watch_their_own_queues_only_if_no_other_role_can():
    assert plan(BROKER, instance="x", excluded=[Role.SWEEP]).standby_host is Role.OBSERVE

    chosen = plan(BROKER, instance="x", excluded=[Role.SWEEP, Role.OBSERVE])

    assert [each.arguments[-1] for each in chosen.processes] == ["--on-demand"] * 3
    assert not any(each.waiting for each in chosen.processes)


def test_first_lines_name_the_outbox_and_not_the_work_of_waiting_workers():
    facts = replace(BROKER, has_celery_app=True, has_celery_outbox=True)

    lines = plan(facts, instance="x").summarize()
    without_sweeper = plan(facts, instance="x", excluded=[Role.SWEEP]).summarize()

    assert lines[0].startswith("The Celery outbox is on. sweep will say")
    assert "on demand: prepare, finish, call (no process" in lines[-2]
    assert not any(word in " ".join(lines) for word in ("participants", "branches", "Celery API"))
    assert "this command does not start" in without_sweeper[0]
    assert "outbox is on" not in " ".join(plan(BROKER, instance="x").summarize())


def test_task_backend_that_allows_any_queue_is_skipped_with_the_fix():
    chosen = plan(replace(SQLITE, task_queues={"default": []}), instance="x")

    assert "list the queues" in chosen.skipped["tasks"]


def test_only_and_except_combine():
    only = [Role.SWEEP, Role.CALL, Role.FLUSH]

    assert list(arguments(BROKER, only=only, excluded=[Role.CALL])) == ["sweep"]


def test_only_the_call_worker_consumes_the_projects_queues():
    found = arguments(BROKER, extra_queues=["celery", "mail", "celery"])

    assert "--queues=shop.call,celery,mail " in found["call"]
    assert "--queues=shop.finish,shop.decide " in found["finish"]


@pytest.mark.parametrize(
    ("app", "tasks", "queues"),
    [(False, False, "shop.call"), (True, True, "shop.call"), (False, True, "shop.call,celery")],
)
def test_default_queue_is_consumed_only_if_the_project_cannot_start_a_worker(app, tasks, queues):
    facts = replace(BROKER, has_celery_app=app, has_celery_tasks=tasks)

    assert f"--queues={queues} " in arguments(facts)["call"]


def test_concurrency_option_overrides_celerys_setting():
    found = arguments(replace(BROKER, worker_concurrency=7), concurrency={Role.CALL: 1})

    assert "--concurrency=7 " in found["prepare"]
    assert "--concurrency=1 " in found["call"]


def test_restart_delay_is_capped_and_starts_over_after_a_stable_run():
    assert restart_delay_s(15, ran_s=1) == 15
    assert restart_delay_s(15, ran_s=3600) == 0.5


def test_facts_include_subclasses_of_concords_backends_and_no_others(settings):
    assert not project.read_facts().has_write_back_cache
    settings.CACHES = settings.CACHES | {"rows": {"BACKEND": "tests_rows.ProjectsCache"}}
    settings.TASKS = {
        "default": {"BACKEND": "coordination.django_tasks.QueueBackend"},
        "other": {"BACKEND": "builtins.dict"},
    }
    with pytest.MonkeyPatch.context() as patch:
        patch.setitem(sys.modules, "tests_rows", SimpleNamespace(ProjectsCache=ProjectsCache))
        facts = project.read_facts()

    assert facts.has_write_back_cache
    assert facts.task_queues == {"default": ["default"]}


def test_roles_and_sizes_are_read_as_people_type_them(capsys):
    options = ("--only", "Prepare, call,", "--only=sweep", "--concurrency", "prepare=8,3")
    call_command("concord", "run", "--dry-run", *options)

    lines = dict(line.split(maxsplit=1) for line in capsys.readouterr().out.splitlines())
    assert lines["prepare"].endswith("(queues: bank.prepare; concurrency 8)")
    assert lines["call"].endswith("(queues: bank.call; concurrency 3)")
    assert lines["Your"].startswith("own tasks need your own worker")
    assert "not started" not in lines["sweep"]
    assert lines["observe"] == "not started: not in --only"


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ("--only=sweeper", "Unknown role 'sweeper'. Did you mean 'sweep'"),
        ("--except=xyz", "Known: 'call', 'consume', 'finish'"),
        ("--only=,", "at least one name"),
        ("--only=flush", "(?s)nothing to run.*CACHES has no WriteBackCache"),
        ("--concurrency=sweep=2", "sweep has no concurrency"),
        ("--concurrency=call=0", "from 1 to 1000"),
        ("--drain-timeout=nan", "number of seconds"),
        (
            "--queues=celery --except=call",
            "--queues adds queues to the Celery worker with the role 'call'",
        ),
    ],
)
def test_bad_options_are_refused_with_the_cause(options, message):
    with pytest.raises(CommandError, match=message):
        call_command("concord", "run", "--dry-run", *options.split())


@pytest.mark.parametrize("name", ["run", "observe", "sweep", "doctor", "run-tasks"])
def test_djangos_options_work_before_and_after_the_subcommand(name):
    parser = Command().create_parser("manage.py", "concord")
    options = ["--settings", "x", "--pythonpath=y", "-v2", "--traceback", "--skip-checks"]

    after = parser.parse_args([name, *options])

    assert after == parser.parse_args([*options, name])
    assert (after.settings, after.verbosity, after.skip_checks) == ("x", 2, True)
