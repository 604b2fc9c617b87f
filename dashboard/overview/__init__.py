"""The overview page (health, incidents, guarantee checks, statistics) and the menu's counts."""
