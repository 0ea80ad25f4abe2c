"""Compares the Rust API in a directory of rustdoc JSON with the record of a release. scripts/compat/rust runs it."""

import argparse
import gc
import sys
from pathlib import Path

from listing import list_api
from record import breaking_additions, parse, removals, render
from rustdoc import Workspace


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("json", type=Path, help="the directory with one JSON file for each crate")
    parser.add_argument("released", type=Path, help="the record of the last release")
    parser.add_argument("additions", type=Path, help="the list of additions since that release")
    parser.add_argument("--update", action="store_true", help="rewrite the additions, unless the API is incompatible")
    arguments = parser.parse_args()

    # The JSON has millions of objects and no garbage.
    gc.disable()
    released = parse(arguments.released.read_text())
    current = list_api(Workspace(arguments.json), released)

    added = current - released
    removed = removals(released, current)
    breaking = breaking_additions(released, current)
    if arguments.update and not removed and not breaking:
        arguments.additions.write_text(render(added))
    listed = parse(arguments.additions.read_text())

    problems = {
        "Released items were changed or removed. Restore them": removed,
        "These additions break existing programs. Put them in a working type": breaking,
        "These additions are not listed. Keep them internal, or run `scripts/compat/rust --update`": added - breaking - listed,
        "These listed additions do not exist. Run `scripts/compat/rust --update`": listed - added,
    }
    for message, facts in problems.items():
        if facts:
            print(f"{message}:\n\n{render(facts)}", file=sys.stderr)
    return int(any(problems.values()))


if __name__ == "__main__":
    sys.exit(main())
