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


def gained_oneof(change: griffe.Breakage, current: griffe.Object | griffe.Alias) -> bool:
    """A message's second optional field turns its WhichOneof into overloads, which griffe reports as a removal."""
    if change.kind is not griffe.BreakageKind.OBJECT_REMOVED or change.obj.name != "WhichOneof":
        return False

    message = current[change.obj.path.split(".")[1:-1]]
    return bool(message.overloads.get("WhichOneof"))


def main(released: str, current: str) -> int:
    current_api = load(current)
    changes = griffe.find_breaking_changes(load(released), current_api)
    breaks = [change for change in changes if not is_expected(change) and not gained_oneof(change, current_api)]
    for change in breaks:
        print(change.explain(), file=sys.stderr)
    return 1 if breaks else 0


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
