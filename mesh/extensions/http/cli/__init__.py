"""The command-line options that the HTTP servers share."""
