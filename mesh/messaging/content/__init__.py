"""What a message carries: body, trace context, and what a handler receives."""
