// The summary of Celery tasks by name. It is not updated live.
import "../shell.js";
