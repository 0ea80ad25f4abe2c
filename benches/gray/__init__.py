"""The modules of benches/gray_failures.py."""
