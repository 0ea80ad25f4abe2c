"""Tests of the client libraries and the APIs against real nodes."""
