"""The code that runs in the caller's process: acquiring, waiting, renewing and releasing."""
