"""What happens to the site once it runs. Each event checks its outcome, and returns a sentence about it."""

import time
from dataclasses import replace

from harness.checks import eventually, expect
from harness.client import Client
from harness.machines import cut_power
from harness.network import ADDRESS
from manual.terminal import Failure

from hosting.checks import FORGED_HEADERS, check_proxy, check_redirect
from hosting.install import DEPLOY
from hosting.recipes import edit, refused
from hosting.traffic import without_failed_requests
from hosting.world import HOSTS, World

FIRST_PAGE = f"https://{HOSTS[0]}/"
# No deploy of the application may restart these.
BYSTANDERS = ("/blog/db", "/https/proxy", "/https/redirect")
# The seconds from the death of the proxy's node until both names must answer.
ANSWERS_WITHIN = 30


def visit(world: World) -> str:
    eventually(lambda: read_all_hosts(world.clients[0]))
    for client in world.clients:
        for host in HOSTS:
            check_proxy(client, host, ADDRESS)
            expect("the client that Django sees", client.read(f"https://{host}/client", headers=FORGED_HEADERS), ADDRESS)
    return "Both names answer through each node, with a redirect, a WebSocket, an upload and the true client."


def deploy(world: World) -> str:
    before = world.incarnations(*BYSTANDERS)
    edit(world.terminal.home / "blog/blog/templates/index.html", "version 1", "version 2")
    with without_failed_requests(world.clients, FIRST_PAGE) as versions:
        world.terminal.run(DEPLOY)
    expect("the set of versions during the deploy", set(versions), {"version 1", "version 2"})
    expect("the list of runs after the deploy", world.incarnations(*BYSTANDERS), before)
    return f"A deploy has failed none of {len(versions)} requests, and restarted neither the database nor the proxy."


def deploy_broken_version(world: World) -> str:
    before = world.incarnations(*BYSTANDERS)
    edit(world.terminal.home / "blog/blog/urls.py", "index.html", "indx.html")
    with without_failed_requests(world.clients, FIRST_PAGE) as versions:
        output = refused(world.terminal, DEPLOY)
        world.terminal.run("pando revert blog --wait")
    if "halted" not in output or "500" not in output:
        raise Failure(f"`apply` does not say that the update has halted because of the status 500:\n{output}")
    expect("the set of versions during the broken deploy", set(versions), {"version 2"})
    expect("the list of runs after the revert", world.incarnations(*BYSTANDERS), before)
    return f"A version that answers with 500 was refused and reverted, and none of {len(versions)} requests has failed."


def kill_node_of_proxy(world: World) -> str:
    """The node also leads, which is the slowest case. The names point at a node that survives, as behind a load balancer."""
    separate_proxy_from_database(world)
    victim, survivor = world.machine_of("/https/proxy"), world.machine_of("/blog/db")
    world.point_names_at(survivor)
    client = Client(survivor.address, world.authority.root)
    pages, certificate = read_all_hosts(client), client.certificate(HOSTS[0])
    world.make_leader(victim.name)

    began = time.monotonic()
    cut_power([victim])
    # A connection to the dead machine hangs, so this visitor soon tries again.
    impatient = replace(client, timeout=3)
    eventually(lambda: read_all_hosts(impatient))
    seconds = time.monotonic() - began
    if seconds > ANSWERS_WITHIN:
        raise Failure(f"both names have answered only after {seconds:.1f} s, and the limit is {ANSWERS_WITHIN} s")

    world.terminal.run("pando wait blog && pando wait https")
    expect("the list of pages after the failover", read_all_hosts(client), pages)
    if client.certificate(HOSTS[0]) == certificate:
        raise Failure("the proxy has not needed a new certificate, so the check proves nothing")
    for host in HOSTS:
        check_redirect(client, host)
    return f"Both names answer with new certificates {seconds:.1f} s after the death of the proxy's node."


def separate_proxy_from_database(world: World) -> None:
    """The database does not fail over, so its node must survive."""
    machine = world.machine_of("/blog/db")
    if world.machine_of("/https/proxy") is machine:
        world.terminal.run(f"pando node drain {machine.name} --allow-staying")
        eventually(lambda: read_all_hosts(world.clients[0]))
        # The node stays drained, or the proxy could return to the certificates that it has left there.


def read_all_hosts(client: Client) -> list[str]:
    return [client.read(f"https://{host}/") for host in HOSTS]
