"""The modules of benches/gray-failures."""
