"""Published messages: topics, subscriptions and groups."""
