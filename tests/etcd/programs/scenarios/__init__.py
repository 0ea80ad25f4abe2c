"""One module for each program. A scenario takes an empty testbed, and raises an exception if it fails."""
