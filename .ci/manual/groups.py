"""Runs a script once for each group of its checks, side by side, and lets a signal end each run in order."""

import os
import signal
import subprocess
import sys
from collections.abc import Iterable

VARIABLE = "PANDO_CHECK_GROUP"
STOP_SIGNALS = (signal.SIGINT, signal.SIGTERM)


def own_group() -> str | None:
    """The group that this process runs. It is None in the process that starts the groups."""
    return os.environ.get(VARIABLE)


def run_side_by_side(groups: Iterable[str]) -> list[str]:
    """Starts this script again for each group, waits for all, and returns those that have failed."""
    runs: dict[str, subprocess.Popen[bytes]] = {}
    interrupt_at_first_signal()
    try:
        for group in groups:
            runs[group] = subprocess.Popen([sys.executable, *sys.argv], env={**os.environ, VARIABLE: group})
        return [group for group, run in runs.items() if run.wait()]
    except KeyboardInterrupt:
        for run in runs.values():
            run.terminate()
        for run in runs.values():
            run.wait()
        sys.exit("The run was interrupted, so it has no result.")


def interrupt_at_first_signal() -> None:
    """Later signals do nothing, because they would stop the cleanup and leave nodes behind."""

    def interrupt(*_: object) -> None:
        ignore_signals()
        raise KeyboardInterrupt

    for number in STOP_SIGNALS:
        signal.signal(number, interrupt)


def ignore_signals() -> None:
    # New processes would inherit SIG_IGN.
    for number in STOP_SIGNALS:
        signal.signal(number, lambda *_: None)
