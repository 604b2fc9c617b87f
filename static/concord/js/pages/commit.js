// The page of a transaction that the observer has not recorded. The server renders all of it.
import "../shell.js";
import { setUp, setUpAcknowledgeDialog, setUpResolveDialog } from "../parts/dialog.js";

setUpResolveDialog();
setUpAcknowledgeDialog();
setUp("by-hand");
