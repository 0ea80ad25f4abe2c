"""Makes the Python tests importable from the repository's root, even if another package named `tests` is installed."""
