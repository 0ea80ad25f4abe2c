"""Runs the code blocks of the manual as they are written."""

import re

from tests.system.deploy.scenarios.commands import shell
from tests.system.docs.commands import pattern, steps
from tests.system.harness import ROOT


def blocks(page: str, heading: str, language: str) -> list[str]:
    """Returns the code blocks between a heading and the next one."""
    sections = re.split(r"(?m)^##+ ", (ROOT / "docs" / page).read_text())
    [section] = [text for text in sections if text.startswith(f"{heading}\n")]

    found = re.findall(rf"(?ms)^```{language}\n(.*?)^```$", section)
    assert found, f"{heading!r} in {page} has no {language} block"
    return found


def run(page: str, heading: str) -> str:
    """Runs the `sh` blocks of a section in one shell."""
    return shell("".join(blocks(page, heading, "sh")))


def follow(page: str, heading: str) -> None:
    """Runs the commands in the `console` blocks of a section, and checks their output."""
    for command, expected in steps("".join(blocks(page, heading, "console"))):
        output = shell(f"exec 2>&1; {command}")
        assert pattern(expected).fullmatch(output and f"{output}\n"), f"{command} printed:\n{output}"
