"""Tests of the files in deploy/, and of the image and packages."""
