"""Counter code that runs in the caller's process: validation, rate limits and async support."""
