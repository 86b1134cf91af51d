"""The command and the options that run gateways."""
