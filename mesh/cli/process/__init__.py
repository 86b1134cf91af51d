"""The process of ``gossamer up``, and what other commands that keep running share with it."""
