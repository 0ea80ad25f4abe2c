"""Scenarios that run nodes under load and faults."""
