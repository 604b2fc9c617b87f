"""The app with the participants of the drills."""
