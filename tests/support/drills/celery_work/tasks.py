from pathlib import Path

from celery import shared_task

from tests.support.drills.switches import hang_while, is_on

RETRY_POLICIES = {
    "never": {},
    "soon": {"autoretry_for": (KeyError,), "retry_backoff": True},
    "doubling": {
        "autoretry_for": (KeyError,),
        "retry_backoff": 2,
        "retry_jitter": False,
        "max_retries": 4,
    },
    "steadily": {"autoretry_for": (KeyError,), "default_retry_delay": 20, "max_retries": 50},
    "late": {"autoretry_for": (KeyError,), "default_retry_delay": 100},
}


def _ship(is_bad, fault):
    if is_on(f"{fault}-outage") or (is_bad and is_on(fault)):
        raise KeyError("postcode")


def _for_each_policy(name):
    return {
        policy: shared_task(name=f"{name}.{policy}", **options)(_ship)
        for policy, options in RETRY_POLICIES.items()
    }


ship_letter = _for_each_policy("ship_letter")
ship_parcel = _for_each_policy("ship_parcel")
charge = _for_each_policy("charge")
del charge["soon"]  # its retries end within an outage, so that most attempts fail for good


@shared_task(bind=True, default_retry_delay=40)
def await_payment(self, is_late):
    if is_late and not self.request.retries:
        raise self.retry()


@shared_task
def send_mail():
    if is_on("mail"):
        raise ConnectionError("refused")


@shared_task
def export(fault=""):
    Path(f"{fault}.started").touch()
    hang_while(fault)
