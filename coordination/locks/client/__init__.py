"""The lock code that runs in the caller's process: acquiring, waiting, renewing and releasing."""
