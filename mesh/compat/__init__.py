"""All that exists only for the programs and the data of earlier releases."""
