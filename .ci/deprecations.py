"""Turns the deprecation warnings that Concord causes into errors, in each process of the matrix."""

import warnings

PACKAGES = r"(concord_dashboard|concord_pytest|config|coordination|dashboard|examples)(\.|$)"

for category in (DeprecationWarning, PendingDeprecationWarning):
    warnings.filterwarnings("error", category=category, module=PACKAGES)
