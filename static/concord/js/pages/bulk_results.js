// The results of a bulk action.
import "../shell.js";
import { data } from "../boot.js";

// This page is the response to a POST. A reload opens the list instead of repeating the action.
history.replaceState(null, "", data.list_url);
