"""The arguments of `@periodic`, its times, and its system checks."""

import importlib
import secrets
from datetime import UTC, date, datetime, timedelta

import pytest

from coordination.django_tasks import periodic
from coordination.django_tasks.schedule import declarations, planning
from coordination.exceptions import InvalidArgument
from coordination.health.checks import check_schedule_backends, check_schedules
from coordination.kernel.timestamps import from_us, to_us
from coordination.queues.app_modules import TASK_MODULES
from tests.support.django_tasks import task_bodies
from tests.support.django_tasks.report_tasks import locked_report, report

pytestmark = pytest.mark.cases(oldest="all")

MINUTE_US = 60_000_000
ZONES = ["Europe/Berlin", "America/New_York", "America/Santiago", "Australia/Lord_Howe"]


@pytest.fixture(autouse=True)
def _no_schedules(monkeypatch):
    TASK_MODULES.load()
    monkeypatch.setattr(declarations, "_declared", {})


def timetable(**arguments):
    assert periodic(**arguments)(task_bodies.add) is task_bodies.add
    return declarations._declared.popitem()[1].timetable


def utc(*fields):
    return to_us(datetime(*fields, tzinfo=UTC))


@pytest.mark.parametrize("zone", ZONES)
@pytest.mark.parametrize("cron", ["@daily", "45 1 * * *", "15 2 * * *", "30 23 * * *"])
def test_change_of_the_clocks_neither_repeats_nor_skips_a_daily_run(zone, cron):
    times = timetable(cron=cron, timezone=zone)
    due = [times.next_after(to_us(datetime(2027, 1, 1, tzinfo=times.zone)) - 1)]
    for _ in range(364):
        # A late scheduler can find itself in the second pass of a repeated hour.
        (following,) = {times.next_after(due[-1] + late * MINUTE_US) for late in (0, 50)}
        due.append(following)

    days = [from_us(at).astimezone(times.zone).date() for at in due]
    assert days == [date(2027, 1, 1) + timedelta(days=day) for day in range(365)]


@pytest.mark.parametrize("day", [(3, 28), (10, 31)])
def test_hourly_run_goes_on_through_a_change_of_the_clocks(day):
    times = timetable(cron="0 * * * *", timezone="Europe/Berlin")
    hours = [utc(2027, *day, hour) for hour in range(5)]

    assert [times.next_after(at) for at in hours[:-1]] == hours[1:]


@pytest.mark.parametrize("zone", [*ZONES, "America/Havana"])
def test_change_of_the_clocks_moves_a_stepped_run_by_at_most_an_hour(zone):
    times = timetable(cron="0 */12 * * *", timezone=zone)
    due = times.next_after(utc(2027, 1, 1))
    for _ in range(730):
        following = times.next_after(due)
        assert 11 * 60 <= (following - due) / MINUTE_US <= 13 * 60
        due = following


def test_minutes_of_a_skipped_hour_run_once_and_those_of_a_repeated_hour_go_on():
    times = timetable(cron="*/20 2 * * *", timezone="Europe/Berlin")

    assert times.next_after(utc(2027, 3, 28)) == utc(2027, 3, 28, 1)
    assert times.next_after(utc(2027, 3, 28, 1)) == utc(2027, 3, 29)
    assert times.next_after(utc(2027, 10, 31, 0, 40)) == utc(2027, 10, 31, 1)


def test_cron_follows_the_setting_unless_it_names_a_zone(settings):
    settings.TIME_ZONE = "Asia/Tokyo"
    start = utc(2027, 1, 1)

    assert timetable(cron=" 0  4 * * *\n").next_after(start) == utc(2027, 1, 1, 19)
    assert timetable(cron="0 4 * * *", timezone=UTC).next_after(start) == utc(2027, 1, 1, 4)


@pytest.mark.parametrize("every", [60, timedelta(minutes=1)])
def test_late_run_does_not_shift_an_interval(every):
    times = timetable(every=every)

    assert times.next_after(MINUTE_US) == times.next_after(2 * MINUTE_US - 1) == 2 * MINUTE_US


@pytest.mark.parametrize(
    ("arguments", "words"),
    [
        ({}, "either cron= or every="),
        ({"cron": "@daily", "every": 5}, "either cron= or every="),
        ({"cron": "0 25 * * *"}, "bad hour"),
        ({"cron": "0 0 4 * * *"}, "wrong number of fields"),
        ({"cron": "0 0 30 2 *"}, "bad day-of-month"),
        ({"cron": "0 0 */20 * 1#5"}, "no date matches"),
        ({"cron": "0 0 * * 1#2/3"}, "is invalid"),
        ({"cron": "0 0 * * sat-sun"}, "6-7"),
        ({"cron": 60}, "cron=60"),
        ({"cron": "@daily", "timezone": "Berlin"}, "timezone='Berlin'"),
        ({"every": 60, "timezone": "UTC"}, "has no effect"),
        ({"every": 0}, "every"),
        ({"evry": 60}, "evry.*every"),
        *(({"every": 60, "name": name}, "name must be") for name in ("", "a:b", "a b", "\0", 7)),
        ({"every": 60, "kwargs": ["eu"]}, "must be a dict, not a list"),
        ({"every": 60, "kwargs": {"day": [date.min]}}, r"kwargs\['day'\] is not"),
    ],
)
def test_invalid_arguments_are_rejected(arguments, words):
    with pytest.raises(InvalidArgument, match=words):
        periodic(**arguments)


def test_only_a_task_without_required_arguments_gets_one_schedule():
    declare = periodic(every=60)
    declare(task_bodies.deadly)
    with pytest.raises(InvalidArgument, match="already has the schedule"):
        declare(task_bodies.deadly)
    with pytest.raises(InvalidArgument, match="above @task"):
        declare(task_bodies.add.func)
    with pytest.raises(InvalidArgument, match="'value'"):
        declare(task_bodies.echo)


@pytest.mark.parametrize(
    ("task", "arguments", "words"),
    [
        (report, {"name": "eu", "kwargs": {"region": "secret"}}, "already has .* named 'eu'"),
        (report, {"name": "x" * 255}, "shorter name"),
        (report, {"name": "us", "kwargs": {"regoin": "secret"}}, "report:us .*'regoin'"),
        (report, {"name": "us", "kwargs": {1: "secret"}}, "keywords must be strings"),
        (task_bodies.echo, {"name": "us"}, "missing a required argument: 'value'"),
        (locked_report, {"kwargs": {"regoin": "secret"}}, "'regoin'"),
    ],
)
def test_schedule_that_does_not_fit_its_task_is_rejected(task, arguments, words):
    periodic(every=60, name="eu")(report)
    periodic(every=60, name="eu", kwargs={"region": "eu"})(locked_report)

    with pytest.raises(InvalidArgument, match=words) as raised:
        periodic(every=60, **arguments)(task)

    assert "secret" not in str(raised.value)
    assert len(declarations.periodic_tasks()) == 2


def test_schedule_keeps_its_own_copy_of_the_arguments_and_does_not_print_them():
    kwargs = {"region": ["secret"]}
    periodic(every=60, kwargs=kwargs)(report)
    kwargs["region"].clear()

    (declared,) = declarations.periodic_tasks().values()
    assert declared.kwargs == {"region": ["secret"]}
    assert "secret" not in repr(declared)


@pytest.mark.parametrize(
    ("outcomes", "remembered"),
    [("SSS", ""), ("FS", "0"), ("FFFF", "012"), ("SF", "01"), ("SSSF", ""), ("SSSFU", "0124")],
)
def test_schedule_remembers_its_unfinished_runs_and_latest_failures(outcomes, remembered):
    runs = [
        planning.EarlierRun(str(index), is_finished=letter != "U", has_succeeded=letter == "S")
        for index, letter in enumerate(outcomes)
    ]
    assert planning.runs_to_remember(runs, has_names=True) == list(remembered)


@pytest.mark.parametrize(("cron", "id_"), [("0 25 * * *", "E071"), ("0 4 * * *", "W071")])
def test_checks_find_an_apps_schedules(settings, tmp_path, monkeypatch, cron, id_):
    app = tmp_path / f"shop{secrets.token_hex(4)}"
    app.mkdir()
    (app / "tasks.py").write_text(
        "from coordination.django_tasks import framework, periodic\n"
        f"@periodic(cron={cron!r})\n@framework.task\ndef report(): ...\n"
    )
    monkeypatch.syspath_prepend(tmp_path)
    package = type(task_bodies.add).__module__.removesuffix(".base")
    settings.TASKS = {"default": {"BACKEND": f"{package}.backends.dummy.DummyBackend"}}
    settings.INSTALLED_APPS = [app.name]

    (message,) = check_schedules(None) + check_schedule_backends(None)

    assert message.id == f"concord.{id_}"
    assert app.name in message.msg


@pytest.mark.parametrize(
    ("crons", "ids"),
    [
        (["*/60 */24 * */12 *"], []),
        (["@daily", "@hourly"], ["concord.W072"]),
        (["@daily", "@daily"], ["concord.W072"]),
        (["*/90 * * * *"], ["concord.W073"]),
        (["0 0-23/36 * * *"], ["concord.W073"]),
    ],
)
@pytest.mark.parametrize("naming", ["None", "cron.replace(' ', '')"])
def test_check_warns_of_a_dropped_schedule_or_step(tmp_path, monkeypatch, crons, ids, naming):
    module = f"jobs{secrets.token_hex(4)}"
    (tmp_path / f"{module}.py").write_text(
        "from coordination.django_tasks import framework, periodic\n"
        f"for cron in {crons}:\n @periodic(cron, name={naming})\n"
        " @framework.task\n def sync(): ...\n"
    )
    monkeypatch.syspath_prepend(tmp_path)
    importlib.reload(importlib.import_module(module))  # a reload drops no schedule

    messages = check_schedules(None)

    assert [message.id for message in messages] == ids
    assert all(f"{module}.sync" in message.msg for message in messages)
