"""Sphinx configuration. `make docs` builds the manual, and needs no network and no server."""

import sys
import tomllib
from pathlib import Path

import django
from django.conf import settings
from docutils import nodes
from sphinx.application import Sphinx

ROOT = Path(__file__).resolve().parents[1]
sys.path[:0] = [str(ROOT), str(ROOT / "docs/_ext")]

# The references import models, admin classes and management commands.
settings.configure(
    INSTALLED_APPS=[
        "django.contrib.admin",
        "django.contrib.auth",
        "django.contrib.contenttypes",
        "django_celery_beat",
        "coordination",
        "concord_dashboard",
    ],
    DATABASES={"default": {"ENGINE": "django.db.backends.postgresql"}},
)
django.setup()

project = "Concord"
author = "The Concord authors"
release = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["version"]

extensions = [
    "myst_parser",
    "sphinx.ext.autodoc",
    "sphinx.ext.napoleon",
    "sphinx_copybutton",
    "generated_references",
]
myst_heading_anchors = 4
# Convert dashes only: docstrings quote Python strings, whose quotes must stay straight.
smartquotes_action = "D"

default_role = "literal"
autodoc_member_order = "bysource"
autodoc_preserve_defaults = True
napoleon_use_ivar = True
python_maximum_signature_line_length = 88
python_use_unqualified_type_names = True
toc_object_entries_show_parents = "hide"

html_theme = "furo"
html_title = "Concord"
html_static_path = ["_static"]
html_css_files = ["manual.css"]
html_copy_source = False
html_show_copyright = False
copybutton_exclude = ".linenos, .gp, .go"


def hide_decisions(app: Sphinx, doctree: nodes.document) -> None:
    """Let the decision records be linked, but keep them out of navigation and search."""
    if app.env.docname.startswith("decisions/"):
        app.env.metadata[app.env.docname]["orphan"] = True
        app.env.metadata[app.env.docname]["nosearch"] = True


def setup(app: Sphinx) -> None:
    app.connect("doctree-read", hide_decisions)
