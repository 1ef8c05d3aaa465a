"""The frame of a script: its arguments, its folder, its output and its end."""

import argparse
import os
import shutil
import sys
import tempfile
import traceback
from collections.abc import Callable, Iterator, Mapping
from contextlib import closing, contextmanager
from pathlib import Path
from typing import TypeVar

from manual.groups import ignore_signals, interrupt_at_first_signal, own_group
from manual.terminal import Failure, Terminal

from harness.cluster import Cluster

# The seconds for a command. This is more than the five minutes after which `pando` gives up and says why.
COMMAND_LIMIT = 330

Kind = TypeVar("Kind", bound=Cluster)


def argument_parser(description: str | None) -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(description=description, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("programs", type=Path, help="the folder with the built programs, such as target/debug")
    return parser


def check_needs(packages: Mapping[str, object]) -> None:
    """Exits without root, or if the value of a package says that it was not found."""
    if os.geteuid():
        sys.exit("the nodes must start children under other users: run this as root")
    if missing := [package for package, is_found in packages.items() if not is_found]:
        sys.exit(f"some packages are missing: install {', '.join(missing)}")


def say(text: str) -> None:
    group = own_group()
    print(f"{group:<12} {text}" if group else text, flush=True)


@contextmanager
def open_cluster(make: Callable[[Terminal], Kind], programs: Path, *examples: str, limit: int = COMMAND_LIMIT) -> Iterator[Kind]:
    """Gives a cluster a temporary folder, and ends all its processes afterwards. After a failure, it keeps the logs and exits with 1."""
    os.umask(0o022)
    interrupt_at_first_signal()
    with tempfile.TemporaryDirectory() as home:
        # A build must not replace the programs during the run.
        copies = Path(home) / "programs"
        copies.mkdir()
        for name in ("pando", "pando-node", *examples):
            if not (programs / name).is_file():
                sys.exit(f"{programs} does not contain {name}: run `cargo build` and pass target/debug")
            shutil.copy(programs / name, copies)
        with closing(Terminal(Path(home), copies, limit)) as terminal, closing(make(terminal)) as cluster:
            try:
                yield cluster
            except Exception as error:
                report(error, cluster)
                sys.exit(1)
            except KeyboardInterrupt:
                sys.exit(1 if own_group() else "The run was interrupted, so it has no result.")
            finally:
                ignore_signals()


def report(error: Exception, cluster: Cluster) -> None:
    folder = Path(tempfile.mkdtemp(prefix=f"pando-{Path(sys.argv[0]).name}-"))
    cluster.keep_logs(folder)
    state = cluster.terminal.evidence()
    (folder / "state.txt").write_text(state)
    say(f"The state after a failure:\n{state}")
    say(f"FAILED: {error if isinstance(error, Failure) else traceback.format_exc()}\nThe logs are in {folder}.")
