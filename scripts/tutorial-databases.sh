#!/usr/bin/env bash
# Runs the two throwaway PostgreSQL servers of the manual's examples. By default they listen only on
# Unix sockets in a private temporary directory, so they need no password and no free port.
set -euo pipefail

usage() {
  cat <<'TXT'
Usage: scripts/tutorial-databases.sh [-d DIR] [-p PORT] COMMAND

  start [NAME]   start the servers "orders" and "stock", or one of them, and write
                 the connection string of each to DIR/NAME.dsn
  stop [NAME]    stop the servers, or one of them, and keep their data
  remove         stop both servers and delete their data

  -d DIR    keep the connection strings here (default: data, in the clone)
  -p PORT   make new servers listen on 127.0.0.1 at PORT+1 and PORT+2, with random
            passwords, for drivers that cannot use a Unix socket
TXT
}

fail() { printf 'tutorial-databases.sh: %s\n' "$*" >&2; exit 1; }

data=$(cd "$(dirname "$0")/.." && pwd)/data shown=data port=
[ "${1-}" != --help ] || set -- -h
while getopts 'd:p:h' option; do
  case $option in
    d) data=$OPTARG shown=$OPTARG ;;
    p) port=$OPTARG ;;
    h) usage; exit 0 ;;
    *) usage >&2; exit 2 ;;
  esac
done
shift $((OPTIND - 1))
[[ -z $port || $port =~ ^[1-9][0-9]{0,4}$ && $port -lt 65534 ]] || fail "invalid port $port: expected a number below 65534"

case "$#:${1-}:${2-}" in
  1:start: | 1:stop: | 1:remove:) names=(orders stock) ;;
  2:start:orders | 2:start:stock | 2:stop:orders | 2:stop:stock) names=("$2") ;;
  *) usage >&2; exit 2 ;;
esac

# A link to the temporary directory. The servers cannot live in the clone: the path of a socket
# is limited to about 100 bytes, and the postgres account may be unable to enter the clone.
link=$data/postgres

# Debian and Ubuntu keep the server programs outside PATH.
PATH=$PATH:$(printf '%s\n' /usr/lib/postgresql/*/bin | sort -V | tail -n 1)
pg_ctl=$(command -v pg_ctl) ||
  fail 'cannot find pg_ctl; install the PostgreSQL server with scripts/test-databases.sh --tutorial'

# PostgreSQL refuses to run as root.
as_owner() {
  if [ "$(id -u)" = 0 ]; then (cd / && runuser -u postgres -- "$@"); else "$@"; fi
}

# pg NAME ARG... runs pg_ctl for one server, and prints its output only if it fails.
pg() {
  local output
  output=$(as_owner "$pg_ctl" -D "$dir/$1" "${@:2}" 2>&1 </dev/null) || { printf '%s\n' "$output" >&2; return 1; }
}

running() { pg "$1" status 2>/dev/null; }

# create NAME initializes a server. Every user of the machine can reach a TCP port, so a connection
# there needs a password.
create() {
  local name=$1 listen='' at=5432 password
  password=$(od -An -N16 -tx1 /dev/urandom | tr -d ' \n')
  echo "$password" >"$dir/password"
  [ "$(id -u)" != 0 ] || chown postgres "$dir/password"
  pg "$name" initdb -o "--username=postgres --pwfile=$dir/password --auth-local=trust --auth-host=scram-sha-256 --encoding=UTF8 --locale=C --no-sync"
  if [ -n "$port" ]; then
    listen=127.0.0.1 at=$((port + 1))
    [ "$name" = orders ] || at=$((port + 2))
    # libpq, pgx and node-postgres accept this form, and so does JDBC after the prefix "jdbc:".
    echo "postgresql://$listen:$at/postgres?user=postgres&password=$password" >"$dir/$name.url"
  fi
  # decree needs max_prepared_transactions, which is 0 by default.
  printf '%s\n' 'max_prepared_transactions = 100' "listen_addresses = '$listen'" "port = $at" \
    "unix_socket_directories = '$dir/$name'" >>"$dir/$name/postgresql.conf"
}

start() {
  local name=$1
  [ -d "$dir/$name" ] || create "$name"
  if ! running "$name" && ! pg "$name" start -w -l "$dir/$name.log"; then
    tail -n 5 "$dir/$name.log" >&2
    fail "$name did not start; its log is $dir/$name.log"
  fi
  if [ -f "$dir/$name.url" ]; then
    (umask 077 && cat "$dir/$name.url" >"$data/$name.dsn")
  else
    printf 'host=%s port=5432 user=postgres dbname=postgres\n' "$dir/$name" >"$data/$name.dsn"
  fi
  printf '%s is running; its connection string is in %s.dsn\n' "$name" "$shown/$name"
}

stop() {
  ! running "$1" || pg "$1" stop -w -m fast
  printf '%s is stopped\n' "$1"
}

if [ ! -d "$link" ] || { [ "$(id -u)" != 0 ] && [ ! -O "$link" ]; }; then
  [ "$1" = start ] || { echo 'there are no tutorial databases'; exit 0; }
  dir=$(mktemp -d /tmp/decree-tutorial.XXXXXX)
  [ "$(id -u)" != 0 ] || chown postgres "$dir"
  mkdir -p "$data"
  ln -sfn "$dir" "$link"
fi
dir=$(readlink "$link") || fail "$link was not created by this script; move it away"

for name in "${names[@]}"; do
  if [ "$1" = start ]; then start "$name"; else stop "$name"; fi
done
if [ "$1" = remove ]; then
  rm -rf "${dir:?}"/{orders,stock}{,.log,.url} "$dir/password" "$link" "$data/orders.dsn" "$data/stock.dsn"
  rmdir "$dir"
fi
