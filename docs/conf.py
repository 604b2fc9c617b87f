"""Sphinx configuration. `make docs` builds the manual, and needs no network and no server."""

import tomllib
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]

project = "Concord"
author = "The Concord authors"
release = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["version"]

extensions = ["myst_parser", "sphinx_copybutton"]
myst_heading_anchors = 4
# Convert dashes only: docstrings quote Python strings, whose quotes must stay straight.
smartquotes_action = "D"

html_theme = "furo"
html_title = "Concord"
html_static_path = ["_static"]
html_css_files = ["manual.css"]
html_copy_source = False
html_show_copyright = False
copybutton_exclude = ".linenos, .gp, .go"
