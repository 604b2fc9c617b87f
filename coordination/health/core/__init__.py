"""The pure rule that checks commits, tasks and messages."""
