"""The health of the system: one assessment for the dashboard, `doctor`, metrics and alerts."""
