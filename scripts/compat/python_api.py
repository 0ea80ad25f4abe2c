#!/usr/bin/env python3
"""Prints the breaking changes between two source directories of the Python client: python_api.py RELEASED CURRENT"""

import sys

import griffe

# These values change with a release, or with any addition to a .proto file.
CHANGING_VALUES = {"__version__", "DESCRIPTOR"}


def load(directory: str) -> griffe.Object | griffe.Alias:
    return griffe.load("kvstore", search_paths=[directory], resolve_aliases=True, allow_inspection=False)


def is_expected(change: griffe.Breakage) -> bool:
    return change.kind is griffe.BreakageKind.ATTRIBUTE_CHANGED_VALUE and change.obj.name in CHANGING_VALUES


def main(released: str, current: str) -> int:
    changes = griffe.find_breaking_changes(load(released), load(current))
    breaks = [change for change in changes if not is_expected(change)]
    for change in breaks:
        print(change.explain(), file=sys.stderr)
    return 1 if breaks else 0


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
