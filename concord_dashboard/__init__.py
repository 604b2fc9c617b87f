"""The dashboard, under a name that does not clash with a project's own `dashboard` app.

The pages' code is in the sibling folder `dashboard/`. It is found by its path, because
`import dashboard` may return the project's package. A module in this folder takes precedence over
one with the same name there.
"""

from pathlib import Path

__path__.append(str(Path(__file__).resolve().parent.with_name("dashboard")))
