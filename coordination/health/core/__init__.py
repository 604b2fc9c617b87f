"""The pure rule that judges commits, tasks and messages."""
