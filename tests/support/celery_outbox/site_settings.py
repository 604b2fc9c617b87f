"""The settings of a `CelerySite`, which passes them in the environment."""

import json
import os

globals().update(json.loads(os.environ["SITE_SETTINGS"]))

if "CELERY_ACCEPT_CONTENT" in globals():
    from tests.support.celery_outbox import serializers

    serializers.register()

if globals().get("AS_ON_MACOS"):
    from coordination.runtime.children import start_method

    start_method.may_fork = lambda: False
