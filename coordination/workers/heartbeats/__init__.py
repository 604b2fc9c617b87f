"""The status that each background process reports, and the stores that keep it."""
