#!/bin/sh
# Runs PostgreSQL in the child's folder, and creates the database at the first start.
set -eu
for folder in /usr/lib/postgresql/*/bin; do PATH=$folder:$PATH; done
if [ ! -d data ]; then
  rm -rf unfinished
  initdb --auth=trust --no-sync unfinished
  echo 'CREATE TABLE visits (); CREATE TABLE orders (sent float8)' | postgres --single -D unfinished postgres
  mv unfinished data
fi
exec postgres -D data -h 127.0.0.1 -p "$PORT" -k ''
