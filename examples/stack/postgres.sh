#!/bin/sh
# Creates the database at the first start, and runs PostgreSQL. Only the Unix user www-data can log in, without a password.
set -eu
for programs in /usr/lib/postgresql/*/bin; do PATH=$programs:$PATH; done

if [ ! -d data ]; then
  rm -rf unfinished
  initdb --pgdata unfinished --username www-data --auth peer --encoding UTF8 --no-locale
  echo 'CREATE TABLE orders (id text PRIMARY KEY, item text)' | postgres --single -D unfinished postgres
  mv unfinished data
fi
exec postgres -D data -c listen_addresses= -c unix_socket_directories=@stack
