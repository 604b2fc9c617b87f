"""Tasks whose pages show a policy and a progress bar."""

from pathlib import Path

from coordination.django_tasks import report_progress, task_options
from coordination.django_tasks.framework import task
from tests.support.waiting import pass_time, until


@task_options(max_attempts=10, backoff=30, retry_on=ConnectionError, unique="index:{pk}")
@task
def reindex(pk):
    raise ConnectionError


@task_options(backoff=0.2, timeout=600)
@task(takes_context=True)
def import_catalog(context, folder):
    """Fail once. Then report the step that the test has chosen, and heed a stop when it says so."""
    if context.attempt == 1:
        raise ConnectionError("the supplier answered 503")
    step = Path(folder, "step")
    while True:
        match step.read_text():
            case "counting":
                report_progress(1200, note="counting the products")
            case "importing":
                report_progress(1500, total=4000, note="importing <b>shoes</b>")
            case "indexing":
                report_progress(3000, total=4000, note="indexing")
        pass_time(0.02)


@task_options(max_attempts=1)
@task
def resize_photo(pk, folder):
    """End once the test allows more than `pk` parts to end. Two of the parts fail."""
    until(lambda: int(Path(folder, "step").read_text() or 0) > pk)
    if pk in (2, 4):
        raise ValueError(f"photo {pk} is not an image")


@task
def report_failure(result_id):
    pass


@task_options(expires=0.001, on_failure=report_failure)
@task
def send_code():
    pass
