"""Reads the Markdown pages: their code blocks, links and anchors."""

import re
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

BLOCK = re.compile(r"^ *```(\w*)\n(.*?)^ *```$|^<!-- (check:\w+) ([^\n]*) -->$", re.M | re.S)
LINK = re.compile(r"\]\(([^)\s]+)\)")


@dataclass
class Block:
    """A code block with its language as the kind, or a `check:` comment."""

    kind: str
    text: str
    line: int

    def commands(self) -> list[str]:
        """The commands of a `sh` or `console` block."""
        if self.kind == "console":
            return [line[2:] for line in self.text.splitlines() if line.startswith("$ ")]
        return [line.strip() for line in self.text.replace("\\\n", "").splitlines() if line.strip()]


def blocks(page: Path) -> Iterator[Block]:
    text = page.read_text()
    for found in BLOCK.finditer(text):
        yield Block(found[3] or found[1], found[4] or found[2], text.count("\n", 0, found.start()) + 1)


def links(page: Path) -> Iterator[tuple[Path, str]]:
    """The file and anchor of each link, except for links to other sites."""
    for link in LINK.findall(prose(page)):
        if "://" not in link:
            file, _, anchor = link.partition("#")
            yield (page.parent / file).resolve() if file else page, anchor


def anchors(page: Path) -> set[str]:
    headings = re.findall(r"^#+ (.*)$", prose(page), re.M)
    return {re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-") for heading in headings}


def prose(page: Path) -> str:
    return BLOCK.sub("", page.read_text())
