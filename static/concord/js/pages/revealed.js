// The unmasked values of one object.
import "../shell.js";
import { data } from "../boot.js";

// This page is the response to a POST. A reload opens the masked page instead of revealing again.
history.replaceState(null, "", data.object_url);
