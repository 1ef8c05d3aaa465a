"""Samples what the nodes use, and judges whether that has leveled off.

The stores of a node fill during the first half of a run. So the median of the last quarter is compared with that of the third.
Descriptors have nothing to fill, so the first quarter counts for them.
"""

import time
from collections import defaultdict
from contextlib import suppress
from pathlib import Path
from statistics import median
from typing import NamedTuple

from harness.checks import NotYet
from harness.cluster import NODES
from manual.terminal import Failure

from soaking.cluster import SURVIVOR, SoakCluster

# The remembered ids, the event log and the kept specs need up to half of this time to reach their bounds.
LEAST_MINUTES = 60
LEAST_SAMPLES = 50
# The growth that counts as noise. The allocator keeps freed pages for a while, connections come and go, and the Raft log
# shrinks only after each MiB.
MEMORY_MIB = 2
DESCRIPTORS = 5
DATA_MIB = 1
# A node and its guard each hold at least this many descriptors for a child. They are not counted, because children move.
DESCRIPTORS_PER_CHILD = 2


class Measure(NamedTuple):
    name: str
    # It is None if the measure is only shown.
    allowed_growth: float | None
    # The quarter with which the last one is compared.
    since: int = 3


class Levels:
    def __init__(self, cluster: SoakCluster) -> None:
        self.cluster = cluster
        self.began = time.monotonic()
        self.guard = guard_of(cluster.pid(SURVIVOR))
        # Each sample has its seconds since the start, and its value.
        self.samples: dict[Measure, list[tuple[float, float]]] = defaultdict(list)

    def sample(self) -> None:
        try:
            children = {node["name"]: node["children"] for node in self.cluster.nodes()}
        except NotYet:
            return
        self.sample_process(f"guard of {SURVIVOR}", self.guard, children[SURVIVOR], survives=True)
        for node in NODES:
            self.sample_process(node, self.cluster.pid(node), children[node], survives=node == SURVIVOR)
            self.add(Measure(f"{node}: data folder, MiB", DATA_MIB), bytes_in(self.cluster.folder / node / "data") / 2**20)

    def sample_process(self, name: str, pid: int, children: int, survives: bool) -> None:
        try:
            status = dict(line.split(":", 1) for line in Path(f"/proc/{pid}/status").read_text().splitlines())
            # The pages of the program are left out, because the kernel drops them at will.
            kibibytes = sum(int(status[field].split()[0]) for field in ("RssAnon", "RssShmem", "VmSwap"))
            descriptors = len(list(Path(f"/proc/{pid}/fd").iterdir())) - DESCRIPTORS_PER_CHILD * children
        except (FileNotFoundError, ProcessLookupError, KeyError) as error:
            raise Failure(f"{name} has ended by itself") from error
        self.add(Measure(f"{name}: memory, MiB", MEMORY_MIB if survives else None), kibibytes / 1024)
        self.add(Measure(f"{name}: own descriptors", DESCRIPTORS if survives else None, since=1), descriptors)

    def add(self, measure: Measure, value: float) -> None:
        self.samples[measure].append((time.monotonic() - self.began, value))

    def quarters(self, measure: Measure) -> list[list[float]]:
        samples = self.samples[measure]
        length = samples[-1][0]
        return [[value for at, value in samples if quarter < 4 * at / length <= quarter + 1] for quarter in range(4)]

    def can_judge(self) -> bool:
        fewest = min((len(quarter) for measure in self.samples for quarter in self.quarters(measure)), default=0)
        return time.monotonic() - self.began >= 60 * LEAST_MINUTES and fewest >= LEAST_SAMPLES

    def grows(self, measure: Measure) -> bool:
        quarters = self.quarters(measure)
        growth = median(quarters[-1]) - median(quarters[measure.since - 1])
        return measure.allowed_growth is not None and growth > measure.allowed_growth

    def growing(self) -> list[str]:
        return [measure.name for measure in self.samples if self.grows(measure)]

    def verdict(self, measure: Measure) -> str:
        if measure.allowed_growth is None:
            return "not judged, because it restarts"
        if not self.can_judge():
            return "too short to judge"
        return f"{'GROWS' if self.grows(measure) else 'level'} (may grow by {measure.allowed_growth} after quarter {measure.since})"

    def table(self) -> str:
        lines = [f"{'median of each quarter':<28}{1:8}{2:8}{3:8}{4:8}{'peak':>8}  verdict"]
        for measure, samples in self.samples.items():
            medians = "".join(f"{median(quarter):8.1f}" if quarter else f"{'-':>8}" for quarter in self.quarters(measure))
            lines.append(f"{measure.name:<28}{medians}{max(value for _, value in samples):8.1f}  {self.verdict(measure)}")
        return "\n".join(lines)


def guard_of(node: int) -> int:
    for file in Path("/proc").glob("[0-9]*/status"):
        with suppress(OSError):
            status = file.read_text(errors="replace")
            if f"\nPPid:\t{node}\n" in status and "guard" in status.splitlines()[0]:
                return int(file.parent.name)
    raise Failure(f"{SURVIVOR} has no guard")


def bytes_in(path: Path) -> int:
    """The length of all files and folders. The node may delete some meanwhile."""
    try:
        below = path.iterdir() if path.is_dir() and not path.is_symlink() else ()
        return path.lstat().st_size + sum(map(bytes_in, below))
    except FileNotFoundError:
        return 0
