"""The audit log page, and the recent actions that other pages show."""
