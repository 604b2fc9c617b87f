"""The app with the tasks and the consumer of the drills."""
