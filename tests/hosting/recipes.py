"""Takes the steps of the manual from its pages, so that the checks cannot differ from them."""

import re
from pathlib import Path

from manual.pages import Block, blocks
from manual.terminal import REPOSITORY, Failure, Terminal


def section(page: str, heading: str) -> list[Block]:
    """The code blocks between this heading and the next."""
    path = REPOSITORY / "docs" / page
    lines = path.read_text().splitlines()
    if f"## {heading}" not in lines:
        raise Failure(f"{page} has no section {heading!r}")
    first = lines.index(f"## {heading}") + 1
    last = next((number for number in range(first, len(lines)) if lines[number].startswith("## ")), len(lines))
    return [block for block in blocks(path) if first < block.line <= last]


def command(page: str, heading: str, part: str) -> str:
    """The first command of a section that contains this text."""
    for block in section(page, heading):
        if block.kind in ("sh", "console"):
            for line in block.commands():
                if part in line:
                    return line
    raise Failure(f"the section {heading!r} of {page} has no command with {part!r}")


def edit(file: Path, pattern: str, replacement: str) -> None:
    """Replaces each match of a regular expression, and fails if there is none."""
    text, count = re.subn(pattern, replacement, file.read_text(), flags=re.MULTILINE)
    if not count:
        raise Failure(f"{file.name} has no text that matches {pattern!r}:\n{text}")
    file.write_text(text)


def refused(terminal: Terminal, command: str) -> str:
    """Returns the output of a command that must exit with 1."""
    return terminal.run(f"{command}; test $? = 1")
