"""An HTTP endpoint through which other services call this project's transaction participants."""
