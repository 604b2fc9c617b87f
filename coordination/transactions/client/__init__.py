"""Code that runs in the caller's process: option checks, submission and waiting for the outcome."""
