#!/bin/sh
# Creates the database at the first start, and runs PostgreSQL. Only the Unix user root can log in, without a password.
set -eu
for programs in /usr/lib/postgresql/*/bin; do PATH=$programs:$PATH; done

if [ ! -d data ]; then
  rm -rf unfinished
  initdb --pgdata unfinished --username root --auth peer --encoding UTF8 --no-locale
  mv unfinished data
fi
exec postgres -D data -c listen_addresses= -c unix_socket_directories=@reports
