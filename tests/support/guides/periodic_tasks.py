"""Checks for the periodic tasks guide."""

from datetime import timedelta

from celery import current_app
from django.apps import apps
from django.conf import settings
from django.core import mail
from django.utils import timezone
from django.utils.module_loading import import_string

from coordination import counter


def start_beat():
    return import_string(settings.CELERY_BEAT_SCHEDULER)(app=current_app)


def check_overdue_report_is_sent_once():
    mail.outbox.clear()
    beats = [start_beat(), start_beat()]

    for beat in beats * 3:
        beat.tick()

    assert [each.subject for each in mail.outbox] == ["Nightly report"]


def check_two_beats_send_once():
    last_run = timezone.now() - timedelta(days=2)
    counter("celery-beat:orders:nightly").set(int(last_run.timestamp() * 1000))
    check_overdue_report_is_sent_once()


def check_two_database_beats_send_once():
    start_beat()  # copies CELERY_BEAT_SCHEDULE to the database
    nightly = apps.get_model("django_celery_beat.PeriodicTask").objects.filter(name="nightly")
    nightly.update(last_run_at=timezone.now() - timedelta(days=2))
    check_overdue_report_is_sent_once()
    assert nightly.get().total_run_count == 1
