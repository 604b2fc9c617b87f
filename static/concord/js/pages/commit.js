// The page of a block's commit that the observer has not recorded. The server renders all of it.
import "../shell.js";
