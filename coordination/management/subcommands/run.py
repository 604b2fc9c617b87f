"""Run every background process that the settings call for, and restart any that exits."""

import os
import secrets
import sys
from argparse import ArgumentParser, ArgumentTypeError
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack, closing
from functools import partial
from typing import Any

from django.conf import settings as django_settings
from django.core.management import load_command_class
from django.core.management.base import CommandError

from coordination import conf
from coordination.health.checks.prepared_transactions import startup_warnings
from coordination.kernel.suggestions import unknown_message
from coordination.management.output import add_json_argument, refuse_json, write_report
from coordination.management.subcommands import load_subcommand
from coordination.management.subcommands.consume import parse_concurrency, parse_seconds
from coordination.management.subcommands.worker import TASK_MODULE, parse_names
from coordination.routers import migrate_advice
from coordination.runtime.shutdown import POLL_S, stop_on_signal
from coordination.workers.celery import worker as celery_worker
from coordination.workers.heartbeats.sender import host
from coordination.workers.supervisor import forking, project, roles
from coordination.workers.supervisor.container_init import own_launcher
from coordination.workers.supervisor.on_demand import OnDemandWorkers
from coordination.workers.supervisor.output import LogRelay
from coordination.workers.supervisor.process_title import set_title
from coordination.workers.supervisor.reloading import add_reload_argument
from coordination.workers.supervisor.roles import Role, RunPlan
from coordination.workers.supervisor.skipped_modules import skipped_modules
from coordination.workers.supervisor.supervision import ProcessSupervisor, SupervisedProcess

DRAIN_S = 25.0
"""The default time that child processes get to finish their work at shutdown.

It is less than the 30 seconds after which Kubernetes and Heroku kill a process.
"""


def add_arguments(parser: ArgumentParser) -> None:
    """Add the command's options."""
    purposes = "; ".join(f"`{role}` {purpose}" for role, purpose in roles.PURPOSES.items())
    sizes = ",".join(f"{role}={size}" for role, size in roles.CONCURRENCY.items())
    parser.epilog = (
        "Any number of copies may run at once. The exit status is 0 after a clean stop, 1 if a "
        "process had to be killed, and 2 if the options leave nothing to run."
    )
    parser.add_argument(
        "--only",
        type=parse_roles,
        action="extend",
        metavar="ROLES",
        help="Run only these process roles, separated by commas (default: all that the settings "
        f"call for). {purposes}. The first three are Celery workers and need CELERY_BROKER_URL. "
        "A worker that is named here starts at once, and not on demand.",
    )
    parser.add_argument(
        "--except",
        type=parse_roles,
        action="extend",
        dest="excluded",
        metavar="ROLES",
        help="Do not run these process roles, separated by commas.",
    )
    parser.add_argument(
        "--concurrency",
        type=parse_sizes,
        action="extend",
        metavar="[ROLE=]N",
        help="Number of tasks that a process role runs at once: one number for all, or a list "
        f"such as `prepare=8,call=1` (default: {sizes}, or CELERY_WORKER_CONCURRENCY for Celery "
        "workers; consumers keep their declared number unless you pass `consume=N`).",
    )
    parser.add_argument(
        "--queues",
        type=parse_names,
        action="extend",
        help="More Celery queues for the `call` worker, separated by commas. The project's own "
        "Celery tasks, such as `then=` callbacks, go to the default queue, `celery`. `call` "
        "consumes it unasked only if the project has Celery tasks but no Celery app. Otherwise run "
        "your own worker, or pass `--queues celery`.",
    )
    parser.add_argument(
        "--drain-timeout",
        type=parse_seconds,
        default=DRAIN_S,
        metavar="SECONDS",
        help="How long running work may take after SIGTERM or Ctrl-C before it is killed. Django's "
        f"tasks are interrupted up to {roles.UNWIND_S:g} seconds earlier, so that they go back to "
        f"their queues. A second signal kills at once (default: {DRAIN_S:g}).",
    )
    parser.add_argument(
        "--no-prefix",
        action="store_true",
        help="Do not put the process role in front of each log line, so that JSON logs stay valid.",
    )
    parser.add_argument(
        "--no-fork",
        action="store_true",
        help="Load the project again for each process role, instead of forking this process. "
        "This takes more memory, but the roles share nothing that the project creates on import.",
    )
    add_reload_argument(parser)
    parser.add_argument(
        "--dry-run",
        action="store_true",
        help="Print which process roles would run and why the others would not, then exit.",
    )
    add_json_argument(parser, only_with="--dry-run")


def parse_roles(text: str) -> list[Role]:
    """Parse the value of `--only` or `--except`."""
    names, known = parse_names(text.lower()), [role.value for role in Role]
    for name in names:
        if name not in known:
            raise ArgumentTypeError(unknown_message("role", name, known))
    return [Role(name) for name in names]


def parse_sizes(text: str) -> list[tuple[Role, int]]:
    """Parse the value of `--concurrency` into (role, concurrency) pairs.

    A bare number applies to every role (kind of background process) that has a default concurrency.
    An item `role=number` overrides that number for one role.
    """
    sizes: list[tuple[Role, int]] = []
    for item in sorted(parse_names(text), key=lambda item: "=" in item):
        name, _, number = item.rpartition("=")
        for role in parse_roles(name) if name else roles.CONCURRENCY:
            if role not in roles.SIZED:
                sized = ", ".join(roles.SIZED)
                raise ArgumentTypeError(
                    f"the role {role} has no concurrency setting; it can be set only for {sized}"
                )
            sizes.append((role, parse_concurrency(number)))
    return sizes


def handle(options: Mapping[str, Any]) -> int:
    """Start and supervise Concord's background processes until SIGTERM or SIGINT.

    Return 1 if a process had to be killed.
    """
    plan = _plan(options)
    if options["dry_run"]:
        write_report(options, plan, RunPlan.describe, _plan_json)
        return 0
    refuse_json(options, only_with="--dry-run")
    names = [each.name for each in plan.processes]
    with closing(LogRelay(names, prefix=not options["no_prefix"])) as logs, ExitStack() as stack:
        for line in plan.summarize():
            logs.log(line)
        for warning in startup_warnings():
            logs.log(f"WARNING: ({warning.id}) {warning.msg} {warning.hint}")
        if not _wait_for_tables(logs):
            return 0
        if (obstacle := _prepare_fork(plan, options)) is not None:
            logs.log(f"the roles do not share memory: {obstacle}")
        (launcher, environment), common = _launcher(), _common_arguments(options)
        children = [
            SupervisedProcess(
                name=each.name,
                command=[*launcher, *common, *each.arguments],
                main=None if obstacle else partial(_run_role, launcher, [*common, *each.arguments]),
                stops_first=each.role in roles.STOPPED_FIRST,
            )
            for each in plan.processes
        ]
        on_poll = _hold_back_workers(plan, children, logs, stack)
        supervisor = ProcessSupervisor(children, environment, logs, on_poll)
        return 0 if supervisor.run(drain_s=options["drain_timeout"]) else 1


def _plan_json(plan: RunPlan) -> dict[str, Any]:
    return {
        "processes": [
            {
                "name": each.name,
                "role": each.role,
                "purpose": f"{roles.PURPOSES[each.role]}{each.detail}",
                "on_demand": each.waiting is not None,
            }
            for each in plan.processes
        ],
        "skipped": [{"name": name, "reason": reason} for name, reason in plan.skipped.items()],
        "notes": list(plan.notes),
    }


def _hold_back_workers(
    plan: RunPlan, children: Sequence[SupervisedProcess], logs: LogRelay, stack: ExitStack
) -> Callable[[], None]:
    """Keep the waiting workers from starting. Return the function that starts them on demand."""
    if plan.standby_host is None:
        return lambda: None
    by_name = {child.name: child for child in children}
    waiting = {each.waiting: by_name[each.name] for each in plan.processes if each.waiting}
    workers = OnDemandWorkers(waiting, by_name[plan.standby_host], logs)
    stack.callback(workers.close)
    return workers.update


def _prepare_fork(plan: RunPlan, options: Mapping[str, Any]) -> str | None:
    """Import the modules that the roles will share. Return why they cannot be forked, if so."""
    forking.close_connections()
    if options["no_fork"]:
        return "--no-fork was given"
    if own_launcher() is None:
        return "another program has called this command"
    if (obstacle := forking.why_unsafe()) is not None:
        return obstacle
    for each in plan.processes:
        load_subcommand(each.arguments[0])
    workers = [each for each in plan.processes if each.role in roles.QUEUE_SUFFIXES]
    if workers:
        celery_worker.preload_transport()
    if not all(each.waiting for each in workers):
        celery_worker.preload(TASK_MODULE)
    return None


def _run_role(launcher: list[str], arguments: list[str]) -> None:
    """Run a subcommand in a forked process, which looks as if it had been started for that."""
    sys.argv[1:], sys.orig_argv[:] = arguments, [*launcher, *arguments]
    set_title(sys.orig_argv)
    load_command_class("coordination", "concord").run_from_argv(sys.argv)


def _wait_for_tables(logs: LogRelay) -> bool:
    """Wait until `migrate` has created Concord's tables, which the child processes need.

    Return False if a stop signal arrived while waiting.
    """
    using = conf.current().transactions.using
    if not project.was_never_migrated(using):
        return True
    with stop_on_signal() as stop:
        logs.log(f"waiting for Concord's tables. {migrate_advice(using)}")
        while not stop.wait(POLL_S) and project.was_never_migrated(using):
            pass
        return not stop.is_set()


def _plan(options: Mapping[str, Any]) -> RunPlan:
    celery_worker.find_projects_app()
    plan = roles.plan(
        project.read_facts(strict=_may_consume(options)),
        instance=f"{secrets.token_hex(3)}@{host()}",
        only=_parsed_roles(options["only"]),
        excluded=_parsed_roles(options["excluded"]),
        concurrency=dict(options["concurrency"] or ()),
        extra_queues=options["queues"] or (),
        drain_s=float(options["drain_timeout"]),
        skipped_modules=skipped_modules(with_tasks=options["dry_run"]),
    )
    if not plan.processes:
        raise CommandError(
            "\n  ".join(["There is nothing to run:", *plan.describe()]), returncode=2
        )
    if options["queues"] and Role.CALL in plan.skipped:
        raise CommandError(
            "--queues adds queues to the Celery worker with the role 'call', but this command "
            f"would not start that worker: {plan.skipped[Role.CALL]}. Omit --queues, or change "
            "the options or settings that leave the worker out.",
            returncode=2,
        )
    return plan


def _may_consume(options: Mapping[str, Any]) -> bool:
    only = _parsed_roles(options["only"]) or [Role.CONSUME]
    return Role.CONSUME in only and Role.CONSUME not in _parsed_roles(options["excluded"])


def _parsed_roles(value: str | list[Role] | None) -> list[Role]:
    """Return the kinds of background process (roles) that `--only` or `--except` lists.

    The value can still be a string, because keyword arguments of `call_command` bypass argparse.
    """
    return parse_roles(value) if isinstance(value, str) else value or []


def _launcher() -> tuple[list[str], dict[str, str]]:
    """Return the command line before `concord`, and the environment, of the child processes.

    Children are started the same way as this process, because a project's manage.py may set up
    `sys.path` or the settings.
    """
    environment = {**os.environ, "PYTHONUNBUFFERED": "1"}
    if (launcher := own_launcher()) is None:  # `call_command`
        launcher = [sys.executable, "-m", "django"]
        environment["PYTHONPATH"] = os.pathsep.join(sys.path)
        environment["DJANGO_SETTINGS_MODULE"] = django_settings.SETTINGS_MODULE or ""
    return launcher, environment


def _common_arguments(options: Mapping[str, Any]) -> list[str]:
    """Return the arguments that precede each child's subcommand."""
    passed_on = [
        f"--{name}={options[name]}"
        for name in ("settings", "pythonpath", "verbosity")
        if options[name] not in (None, 1)
    ]
    if options["traceback"]:
        passed_on.append("--traceback")
    return ["concord", "--skip-checks", *passed_on]
