// The summary of tasks by name. It is not updated live.
import "../shell.js";
