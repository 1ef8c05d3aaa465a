"""The events of the year. Each function returns when its cause is gone."""

import time
from collections.abc import Callable

from harness.checks import eventually
from harness.machines import cut_power

from unattended import checks
from unattended.outside import Dependency
from unattended.world import World


def lose_dependency(world: World, seconds: int) -> None:
    world.dependency.close()
    time.sleep(seconds)
    world.dependency = Dependency()


def deploy_in_outage(world: World) -> None:
    """The workers are down when the new version comes, and its migration fails until the outage ends."""
    world.dependency.close()
    time.sleep(5)
    world.deploy()
    time.sleep(20)
    world.dependency = Dependency()


def flap_dependency(world: World) -> None:
    """Lasts long enough for the pauses of `recover` to grow to their limit, if nothing resets them."""
    periods = []
    for _ in range(8):
        lose_dependency(world, 5)
        began = time.monotonic()
        time.sleep(25)
        periods.append((began, time.monotonic()))
    checks.check_share(world, periods)


def lose_dns(world: World) -> None:
    """Lasts so long that the site must either keep answering or make a call."""
    world.name_server.is_silent = True
    # Nodes close a tunnel after ten idle seconds, and the next one needs a lookup. One run of the cron job cannot bridge this pause.
    with world.visitor.pause:
        time.sleep(25)
    time.sleep(checks.CALLS_AFTER + 5)
    world.name_server.is_silent = False


def advance_clocks(world: World) -> None:
    world.advance_clocks(400)
    # libfaketime reads the new time within this pause.
    time.sleep(2)


def lose_power(world: World, in_containers: bool) -> None:
    if world.in_containers != in_containers:
        move_nodes(world, in_containers)
    cut_power(world.machines)
    time.sleep(5)
    world.boot()


def move_nodes(world: World, in_containers: bool) -> None:
    """Shuts all nodes down in order, and starts them inside or outside of containers."""
    for machine in world.machines:
        machine.begin_shutdown()
    for machine in world.machines:
        machine.wait_until_off()
    world.in_containers = in_containers
    world.boot()
    checks.wait_for_site(world, time.monotonic())
    eventually(lambda: checks.check_children(world))


# The power cuts follow the clocks, so that all nodes must start and connect with certificates that are 400 days old.
EVENTS: dict[str, Callable[[World], None]] = {
    "short-outage": lambda world: lose_dependency(world, 4),
    "long-outage": lambda world: lose_dependency(world, 300),
    "deploy": deploy_in_outage,
    "flapping": flap_dependency,
    "dns": lose_dns,
    "clocks": advance_clocks,
    "power": lambda world: lose_power(world, in_containers=False),
    "containers": lambda world: lose_power(world, in_containers=True),
}
