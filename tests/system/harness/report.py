"""A row's measurements, their targets, and the table that compares the systems."""

from dataclasses import dataclass


@dataclass
class Measurement:
    name: str
    value: str
    target: str = ""
    meets_target: bool = True


def at_most(name: str, value: float | None, limit: float, decimals: int = 1) -> Measurement:
    """A value of None is the time until an event that never happened."""
    text = "never" if value is None else f"{value:.{decimals}f}"
    return Measurement(name, text, f"<= {limit:g}", value is not None and value <= limit)


def equal(name: str, value: str, expected: str) -> Measurement:
    return Measurement(name, value, expected, value == expected)


def yes_or_no(name: str, value: bool, expected: str) -> Measurement:
    return equal(name, "yes" if value else "no", expected)


def format_table(results: dict[str, list[Measurement]]) -> str:
    """Returns a column for each system. Targets apply only to kvstore."""
    columns = {system: {measurement.name: measurement for measurement in result} for system, result in results.items()}
    lines = [["", *columns, "target"]]
    for name in dict.fromkeys(name for column in columns.values() for name in column):
        values = [column[name].value if name in column else "-" for column in columns.values()]
        judged = columns.get("kvstore", {}).get(name, Measurement(name, ""))
        lines.append([name, *values, judged.target + ("" if judged.meets_target else "  MISSED")])

    widths = [max(map(len, cells)) for cells in zip(*lines)]
    return "\n".join("".join(f"   {cell:{width}}" for cell, width in zip(line, widths)).rstrip() for line in lines)
