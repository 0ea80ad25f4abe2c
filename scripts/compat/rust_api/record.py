"""The text form of an API listing, and the rules for comparing two listings.

A path starts a line, and the facts about it follow, indented. Simple trait impls share a line.
"""

import re
from itertools import groupby

# Pairs of a public path and a fact, such as ("kvstore::Point", "field x: u32").
Record = set[tuple[str, str]]

SIMPLE_IMPLS = re.compile(r"impl [\w:]+(, [\w:]+)*")
HEAD = re.compile(r"(unsafe )?(struct|enum|trait|mod|exhaustive)\b")


def parse(text: str) -> Record:
    record: Record = set()
    path = ""
    for line in text.splitlines():
        fact = line.strip()
        if not line.startswith(" "):
            path = line
        elif SIMPLE_IMPLS.fullmatch(fact):
            record.update((path, f"impl {name}") for name in fact.removeprefix("impl ").split(", "))
        else:
            record.add((path, fact))
    return record


def render(record: Record) -> str:
    lines = []
    for path, entries in groupby(sorted(record), key=lambda entry: entry[0]):
        facts = sorted((fact for _, fact in entries), key=lambda fact: (not HEAD.match(fact), fact.startswith(("exhaustive", "impl "))))
        traits = [fact.removeprefix("impl ") for fact in facts if SIMPLE_IMPLS.fullmatch(fact)]

        lines.append(path)
        lines.extend(f"  {fact}" for fact in facts if not SIMPLE_IMPLS.fullmatch(fact))
        if traits:
            lines.append(f"  impl {', '.join(traits)}")
    return "".join(f"{line}\n" for line in lines)


def removals(released: Record, current: Record) -> Record:
    """Returns the released facts that no longer hold. A required method may gain a default body."""
    return {(path, fact) for path, fact in released - current if (path, re.sub("^required ", "provided ", fact)) not in current}


def breaking_additions(released: Record, current: Record) -> Record:
    """Returns the new facts that break a struct literal, a match, a trait impl or a build without `testing`."""
    paths = {path for path, _ in released}
    return {
        (path, fact)
        for path, fact in current - released
        if (path in paths and fact.startswith(("required ", "#[testing]")))
        or ((path, "exhaustive") in released and fact.startswith(("field ", "variant ")))
    }
