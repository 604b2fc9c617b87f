"""The checks behind fenced writes: tokens, lost updates, cascades and stale write reports."""
