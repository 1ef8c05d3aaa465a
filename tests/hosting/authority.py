"""pebble, an ACME server for tests, in the place of a public certificate authority."""

import json

from harness.network import ADDRESS
from manual.terminal import Terminal

DIRECTORY = f"https://{ADDRESS}:14000/dir"


class Authority:
    """Checks each host name for real: it looks the name up, and connects to port 443 of that address."""

    def __init__(self, terminal: Terminal) -> None:
        # The first certificate is that of the server itself. The second is the root of the certificates that it issues.
        self.own_certificate = terminal.home / "pebble.crt"
        self.root = terminal.home / "pebble-root.crt"
        terminal.run(
            f"openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=pebble -addext subjectAltName=IP:{ADDRESS}"
            f" -keyout pebble.key -out {self.own_certificate}"
        )
        settings = {
            "listenAddress": f"{ADDRESS}:14000",
            "managementListenAddress": f"{ADDRESS}:15000",
            "certificate": str(self.own_certificate),
            "privateKey": "pebble.key",
            "httpPort": 80,
            "tlsPort": 443,
        }
        (terminal.home / "pebble.json").write_text(json.dumps({"pebble": settings}))
        # By default, pebble delays each challenge by up to 15 s, and rejects some requests at random.
        terminal.start("env PEBBLE_VA_NOSLEEP=1 PEBBLE_WFE_NONCEREJECT=0 pebble -config pebble.json")
        terminal.until(f"curl -fsS --cacert {self.own_certificate} -o {self.root} https://{ADDRESS}:15000/roots/0")
