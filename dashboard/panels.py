"""Re-exports `concord_dashboard.panels`, the API for adding panels to the overview page.

Importing it as `dashboard.panels` therefore uses the same registry of panels.
"""

from concord_dashboard.panels import Panel, PanelRow, Provider, read, register, unregister

__all__ = ["Panel", "PanelRow", "Provider", "read", "register", "unregister"]
