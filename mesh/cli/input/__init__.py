"""What commands read: options, arguments and files."""
