"""The settings of a `CelerySite`, which passes them in the environment."""

import json
import os

globals().update(json.loads(os.environ["SITE_SETTINGS"]))
