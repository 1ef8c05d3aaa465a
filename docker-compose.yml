# A cluster of five nodes. Three voters (n1 n2 n3) hold the Raft log. Two agents (n4 n5) only run children.
# Works with docker-compose 1.29 and with Compose v2.
#
#   docker-compose up -d --build
#   docker-compose exec n1 pando apply examples/shop.toml --wait
#   docker-compose exec n1 pando tree
#   docker-compose exec n2 examples/kill-node.sh
#                              kills the node process; its guard reports that the children are gone, so they move to
#                              other nodes at once
#   docker-compose kill n2     kills the whole container; no guard is left to report, so the children move only after
#                              n2's lease (2 s) and a margin have passed
#   docker-compose start n2    starts it again; Docker does not restart a container after `kill` or `stop`
#   docker-compose down -v     removes the containers and all data
#
# Keys: the service `certs` makes the cluster's CA in a volume that no node sees. It puts each node's identity into that
# node's volume, together with an *admin* identity, so that `docker-compose exec n1 pando ...` works. As a result,
# everyone who may use Docker here is an administrator of this cluster. So is every child, because children run as the
# node's user. That is fine for a trial. For real use, remove `--admin` below, make an identity for the operators with
# `pando certs --admin`, and remove PANDO_IDENTITY from the image's environment.

x-environment: &environment
  PANDO_NODE_VOTERS: n1=n1:7400,n2=n2:7400,n3=n3:7400
  PANDO_NODE_SLOTS: "64"
  # lan: a lease of 2 s. wan: 20 s, for nodes that are far from each other.
  PANDO_NODE_NETWORK: lan
  # For the command line inside the containers.
  PANDO_ENDPOINTS: n1:7400,n2:7400,n3:7400,n4:7400,n5:7400

x-node: &node
  # The image is built once, by the service `certs`. It is never meant to come from a registry.
  image: pando
  pull_policy: never
  depends_on:
    certs:
      condition: service_completed_successfully
  networks:
    grove: {}
  # A node that cannot write its log, or whose node process died, exits with 70, and the container starts again.
  restart: unless-stopped
  # Longer than the 30 s that children have to stop when their node shuts down.
  stop_grace_period: 45s
  pids_limit: 4096
  cap_drop: [ALL]
  # Without it a child could start a setuid program and so leave the reach of the guard.
  security_opt: ["no-new-privileges:true"]
  healthcheck:
    # Checks that this node answers. /readyz is not used: it fails if any tree has failed, even on a healthy node.
    test:
      - CMD
      - bash
      - -c
      - >-
        exec 3<>/dev/tcp/127.0.0.1/7480 &&
        printf 'GET /healthz HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n' >&3 &&
        head -n 1 <&3 | grep -q ' 200 '
    interval: 5s
    timeout: 3s
    retries: 3
    start_period: 10s
  logging:
    driver: json-file
    options: {max-size: 10m, max-file: "3"}

services:
  # Runs once and exits. It runs as root, because new volumes belong to root and must be handed to the node's user. It
  # is safe to run it again: existing files are kept.
  certs:
    image: pando
    pull_policy: never
    build: .
    user: root
    network_mode: none
    restart: "no"
    environment:
      # `pando certs` writes a context for later commands. This container exits at once, so it does not need one.
      PANDO_HOME: /tmp/pando
    entrypoint: ["/bin/sh", "-euc"]
    command:
      - |
        for node in n1 n2 n3 n4 n5; do
          folder=/nodes/$$node
          pando certs --ca /ca --cluster grove --node "$$node=$$folder/identity" --admin "$$folder/admin"
          mkdir -p "$$folder/data"
          chown -R pando:pando "$$folder"
          chmod 700 "$$folder"
        done
    volumes:
      - ca:/ca
      - n1:/nodes/n1
      - n2:/nodes/n2
      - n3:/nodes/n3
      - n4:/nodes/n4
      - n5:/nodes/n5

  n1:
    <<: *node
    environment: {<<: *environment, PANDO_NODE_NAME: n1, PANDO_NODE_ADVERTISE: "n1:7400", PANDO_NODE_LABELS: zone=a}
    volumes: ["n1:/var/lib/pando"]
  n2:
    <<: *node
    environment: {<<: *environment, PANDO_NODE_NAME: n2, PANDO_NODE_ADVERTISE: "n2:7400", PANDO_NODE_LABELS: zone=b}
    volumes: ["n2:/var/lib/pando"]
  n3:
    <<: *node
    environment: {<<: *environment, PANDO_NODE_NAME: n3, PANDO_NODE_ADVERTISE: "n3:7400", PANDO_NODE_LABELS: zone=c}
    volumes: ["n3:/var/lib/pando"]
  n4:
    <<: *node
    environment: {<<: *environment, PANDO_NODE_NAME: n4, PANDO_NODE_ADVERTISE: "n4:7400", PANDO_NODE_LABELS: zone=a}
    volumes: ["n4:/var/lib/pando"]
  n5:
    <<: *node
    environment: {<<: *environment, PANDO_NODE_NAME: n5, PANDO_NODE_ADVERTISE: "n5:7400", PANDO_NODE_LABELS: zone=b}
    volumes: ["n5:/var/lib/pando"]

# Nothing is published: the nodes see each other, and the host reaches them through `docker-compose exec`.
networks:
  grove: {}

volumes:
  ca: {}
  n1: {}
  n2: {}
  n3: {}
  n4: {}
  n5: {}
