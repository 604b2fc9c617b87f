"""The pure rules for the state of a task."""
