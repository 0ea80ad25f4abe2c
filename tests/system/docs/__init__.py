"""Tests and generators of the manual."""
