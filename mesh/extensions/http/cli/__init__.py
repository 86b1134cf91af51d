"""What the options of HTTP servers share."""
