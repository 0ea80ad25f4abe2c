"""The system tests, which run real nodes. See tests/README.md."""
