"""The code that several features share."""
