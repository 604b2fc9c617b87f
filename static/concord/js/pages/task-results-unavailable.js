// The page that explains why no task results can be listed.
import "../shell.js";
