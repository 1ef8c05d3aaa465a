"""Checks that the children of a check really are confined."""

from manual.terminal import Failure, Terminal


def check_hidden(terminal: Terminal, child: str, file: str) -> None:
    """Fails unless the child is denied this file. The path is relative to the terminal's home, and may use $PANDO_NODE."""
    output = terminal.run(f"pando exec {child} -- sh -c 'cat {terminal.home}/{file} 2>&1 >/dev/null; true'")
    if "Permission denied" not in output:
        raise Failure(f"{child} should be confined, but it is not denied {file}:\n{output}")
