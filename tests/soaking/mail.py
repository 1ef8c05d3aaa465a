"""Sends numbered and poison messages, and checks what has become of those that the cluster has acknowledged."""

import json

from harness.checks import NotYet, eventually
from manual.terminal import Failure

from soaking.cluster import SoakCluster

MAILBOX = "soak/counters"
KEYS = [f"key-{number}" for number in range(20)]
# One batch in this many also has the poison messages.
POISON_EVERY = 45
POISONS = ("crash", "reject")


class Mail:
    """One thread may send while another one checks."""

    def __init__(self, cluster: SoakCluster) -> None:
        self.cluster = cluster
        # Both count batches. A batch has one message for each key.
        self.acknowledged = 0
        self.checked = 0

    def send(self, node: str) -> None:
        """Sends the next batch. If that fails, the next call repeats it with the same ids."""
        number = self.acknowledged + 1
        batch = [{"id": f"{key}-{number}", "key": key, "payload": f"{number:<400}"} for key in KEYS]
        self.cluster.request("POST", f"/v1/batches/{MAILBOX}", node, json.dumps(batch + poison_in(number)).encode())
        self.acknowledged = number

    def check(self) -> None:
        """Each numbered message has taken effect once and in order, and each poison message is a dead letter, which is then purged."""
        acknowledged = self.acknowledged
        poison = {message["id"] for number in range(self.checked + 1, acknowledged + 1) for message in poison_in(number)}
        eventually(lambda: self.check_dead_letters(poison))
        eventually(lambda: self.check_states(acknowledged))
        for name in poison:
            self.cluster.terminal.run(f"pando dead-letters purge {MAILBOX} --id {name} --yes")
        self.checked = acknowledged

    def check_dead_letters(self, poison: set[str]) -> None:
        dead = {letter["id"]: letter["why"] for letter in self.cluster.get(f"/v1/dead-letters/{MAILBOX}")}
        for name, why in dead.items():
            if not name.startswith(POISONS):
                raise Failure(f"the harmless message {name} is a dead letter: {why}")
        if missing := poison - dead.keys():
            raise NotYet(f"these acknowledged poison messages are no dead letters: {sorted(missing)}")

    def check_states(self, acknowledged: int) -> None:
        states = {row["key"]: json.loads(row["state"] or "{}") for row in self.cluster.get(f"/v1/states/{MAILBOX}")}
        for key in KEYS:
            state = states.get(key, {})
            if "break" in state:
                raise Failure(f"{key} has lost, repeated or reordered a message: {state['break']}")
            if state.get("last", 0) < acknowledged:
                raise NotYet(f"{key} has handled {state.get('last', 0)} of {acknowledged} acknowledged messages")

    def summary(self) -> str:
        handled, dead = self.checked * len(KEYS), self.checked // POISON_EVERY * len(POISONS)
        return f"{handled} messages took effect once and in order, and {dead} poison messages became dead letters."


def poison_in(batch: int) -> list[dict[str, str]]:
    if batch % POISON_EVERY:
        return []
    return [{"id": f"{poison}-{batch}", "key": KEYS[batch % len(KEYS)], "payload": poison} for poison in POISONS]
