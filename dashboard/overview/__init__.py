"""The overview page: health, incidents, verdicts and figures, and the navigation's counts."""
