"""Task results and schedules in MySQL, with the queue in Redis."""


def test_task_is_scheduled_cancelled_retried_and_discarded(run_on_mysql):
    errors = run_on_mysql(
        "tests.support.django_tasks.on_mysql",
        INSTALLED_APPS=["django.contrib.auth", "django.contrib.contenttypes", "coordination"],
        TASKS={"default": {"BACKEND": "coordination.django_tasks.QueueBackend", "QUEUES": []}},
    )

    assert errors == ["TaskCancelled", "TaskDiscarded"]


def test_unique_task_is_joined_only_outside_a_transaction(run_on_mysql):
    facts = run_on_mysql(
        "tests.support.django_tasks.unique_tasks",
        INSTALLED_APPS=["django.contrib.auth", "django.contrib.contenttypes", "coordination"],
        TASKS={"default": {"BACKEND": "coordination.django_tasks.QueueBackend", "QUEUES": []}},
    )

    assert facts == [1, True, [[], ["a1"]]]


def test_follow_ups_are_enqueued_once(run_on_mysql):
    follow_ups = run_on_mysql(
        "tests.support.django_tasks.follow_ups_on_mysql",
        INSTALLED_APPS=["django.contrib.auth", "django.contrib.contenttypes", "coordination"],
        TASKS={"default": {"BACKEND": "coordination.django_tasks.QueueBackend", "QUEUES": []}},
    )

    assert follow_ups == ["ValueError", "TaskExpired", {"succeeded": 1, "failed": 2}, "ValueError"]


def test_stop_in_a_transaction_frees_the_tasks_rows(run_on_mysql):
    endings = run_on_mysql(
        "tests.support.django_tasks.stops_on_mysql",
        INSTALLED_APPS=["django.contrib.auth", "django.contrib.contenttypes", "coordination"],
        TASKS={"default": {"BACKEND": "coordination.django_tasks.QueueBackend", "QUEUES": []}},
    )

    assert endings == [["FAILED", "TaskCancelled"], ["FAILED", "TaskCancelled"], ["SUCCESSFUL"]]
