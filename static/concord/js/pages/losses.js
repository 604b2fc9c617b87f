// The unacknowledged losses. They are not updated live, so an operator acknowledges what they read.
import "../shell.js";
import { setUpLossDialogs } from "../history/loss_dialogs.js";

setUpLossDialogs();
