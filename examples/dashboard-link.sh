#!/bin/sh
# Prints the link that logs a browser in to the dashboard: docker-compose exec relay examples/dashboard-link.sh
set -eu
if [ -z "${PANDO_DASHBOARD_PORT:-}" ]; then
  echo "dashboard-link.sh: only the relay has the link: run 'docker-compose exec relay examples/dashboard-link.sh'" >&2
  exit 2
fi
for _ in $(seq 60); do
  if [ -s /tmp/dashboard-link ]; then
    exec cat /tmp/dashboard-link
  fi
  sleep 1
done
echo "dashboard-link.sh: the relay has reached no voter for a minute: see 'docker-compose logs'" >&2
exit 1
