"""Twenty small apps with one planted bug each. With ``fixed``, each is its correct twin."""
