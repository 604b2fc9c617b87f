// The summary of commits by name. It is not updated live.
import "../shell.js";
