"""What must hold after each event. These checks only read."""

import time

from harness.checks import NotYet, eventually
from manual.terminal import Failure

from unattended.world import World

# The seconds from the end of an event until the site must answer.
ANSWERS_WITHIN = 90
# It must then keep answering for this many seconds, so that a lucky request does not count.
STEADY_FOR = 10
# An outage of more seconds must make a call. No event takes the majority away for that long.
CALLS_AFTER = 120
# While the dependency flaps, the site must answer in this share of the seconds in which it is there.
LEAST_SHARE = 0.8
CHILDREN = {"/site/db", "/site/web/0", "/site/web/1", "/site/worker", "/alerts/webhook", "/alerts/memory"}


def wait_for_site(world: World, since: float) -> float:
    """Returns the seconds from that time to the first of the steady answers."""

    def is_steady() -> None:
        world.check_no_crash()
        steady_at = max(world.visitor.up_since, since) + STEADY_FOR
        if world.visitor.last_answer < max(steady_at, began):
            raise NotYet(f"the site does not answer: {world.visitor.last_error}")

    began = time.monotonic()
    eventually(is_steady)
    return max(world.visitor.up_since - since, 0)


def wait_for_recovery(world: World, since: float) -> float:
    """Returns the seconds from that time until the site has answered for good."""
    wait_for_site(world, since)
    eventually(lambda: check_whole(world, since))
    # The site may have gone down again meanwhile.
    seconds = wait_for_site(world, since)
    if seconds > ANSWERS_WITHIN:
        raise Failure(f"the site has answered only after {seconds:.1f} s, and the limit is {ANSWERS_WITHIN} s")
    if world.visitor.has_lost_rows:
        raise Failure("the database has lost rows")
    for began, ended in world.visitor.outages:
        was_called = any(call.state == "open" and began <= call.at <= ended for call in world.webhook.calls)
        if ended - began > CALLS_AFTER and not was_called:
            raise Failure(f"the site was down for {ended - began:.0f} s, and no call came")
    return seconds


def check_share(world: World, periods: list[tuple[float, float]]) -> None:
    """Each period is a time in which the dependency was there."""
    wait_for_site(world, time.monotonic())
    share = 1 - sum(world.visitor.seconds_down(*period) for period in periods) / sum(end - start for start, end in periods)
    measured = f"the site has answered in {share:.0%} of the seconds in which its dependency was there"
    if share < LEAST_SHARE:
        raise Failure(f"{measured}, and the limit is {LEAST_SHARE:.0%}")
    world.notes.append(measured)


def check_whole(world: World, since: float) -> None:
    if world.visitor.last_order < since:
        raise NotYet("the worker has stored no new order of the cron job")
    if world.webhook.last_ping < since:
        raise NotYet("no ping has come")
    if world.visitor.version != world.version:
        raise NotYet(f"the site answers with version {world.visitor.version}, and not {world.version}")
    if halted := [problem["title"] for problem in world.read("status")["problems"] if problem["kind"] == "update_halted"]:
        raise NotYet(halted[0])
    check_children(world)


def check_children(world: World) -> None:
    world.check_nodes()
    running = {row["path"] for row in world.running("")}
    if missing := CHILDREN - running:
        raise NotYet(f"these do not run: {sorted(missing)}")


def check_ends(world: World) -> None:
    listed = {problem["id"] for problem in world.read("status")["problems"]}
    if missing := world.webhook.open_problems() - listed:
        raise NotYet(f"no call has announced the end of {sorted(missing)}")
