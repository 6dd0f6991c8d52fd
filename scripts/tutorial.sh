#!/usr/bin/env bash
# Runs the cluster and the databases of docs/start/tutorial.md, with cluster.sh and
# tutorial-databases.sh. It has a directory of its own, so it never deletes the data of a cluster
# or database that was started with those scripts directly.
set -euo pipefail

usage() {
  cat <<'TXT'
Usage: scripts/tutorial.sh [-p PORT] COMMAND

  start   run three nodes and the PostgreSQL databases "orders" and "stock" until
          Ctrl-C, and then delete their data; install PostgreSQL if it is missing
  stop    do what Ctrl-C does, from another terminal or after start was killed

  -p PORT   use ports from PORT+1 to PORT+403 (default: 7100). gRPC starts at
            PORT+1, HTTP at PORT+101, and PostgreSQL at PORT+301.

"make tutorial" builds decree and runs start. It takes the port as PORT=8100.
TXT
}

fail() { printf 'tutorial.sh: %s\n' "$*" >&2; exit 1; }

port=7100
while getopts 'p:h' option; do
  case $option in
    p) port=$OPTARG ;;
    h) usage; exit 0 ;;
    *) usage >&2; exit 2 ;;
  esac
done
shift $((OPTIND - 1))
case "$#:${1-}" in
  1:start | 1:stop) ;;
  *) usage >&2; exit 2 ;;
esac
[[ $port =~ ^[1-9][0-9]{3,4}$ && $port -ge 1024 && $port -lt 65000 ]] ||
  fail "invalid port $port: expected a number from 1024 to 64999"

# The commands below need the tutorial's own settings, not those for another cluster.
unset DECREE_CONTEXT DECREE_CA DECREE_CERT DECREE_KEY DECREE_TOKEN DECREE_TOKEN_FILE DECREE_BIN

cd "$(dirname "$0")/.."
dir=data/tutorial
# The target of this symbolic link is the pid of the running start. Creating a link is atomic.
lock=$dir.pid

# owner prints the pid of the running start. The lock may be stale, and its pid in use by another program.
owner() {
  local pid
  pid=$(readlink "$lock") && [[ $(ps -ww -o args= -p "$pid") == *tutorial.sh*start ]] && echo "$pid"
}

remove() {
  if [ -d "$dir" ]; then
    scripts/cluster.sh -d "$dir" stop >/dev/null
    [ ! -L "$dir/postgres" ] || scripts/tutorial-databases.sh -d "$dir" remove >/dev/null
    rm -rf "$dir"
  fi
  rm -f "$lock"
}

finish() {
  trap '' INT TERM HUP # A second Ctrl-C must not leave a server behind.
  wait
  remove
  echo 'The cluster and the databases are stopped, and their data is deleted.'
}

# uninterrupted runs a command in its own process group, where Ctrl-C does not reach it. A server that
# is half started cannot be stopped reliably, so finish waits for the command instead.
uninterrupted() {
  set -m
  "$@" </dev/null >/dev/null &
  set +m
  wait $!
}

check_ports() {
  local offset
  for offset in {1..3} {101..103} {201..203} 301 302 {401..403}; do
    if (: <>"/dev/tcp/127.0.0.1/$((port + offset))") 2>/dev/null; then
      fail "port $((port + offset)) is in use. Stop the program that uses it (perhaps decree dev), or choose other ports: make tutorial PORT=$((port < 64000 ? port + 1000 : 7100))"
    fi
  done
}

write_environment() {
  cat >"$dir/env" <<TXT
unset DECREE_CONTEXT DECREE_CA DECREE_CERT DECREE_KEY DECREE_TOKEN DECREE_TOKEN_FILE
export PATH=$(printf %q "$PWD/bin"):"\$PATH"
export DECREE_ENDPOINTS=127.0.0.1:$((port + 1)),127.0.0.1:$((port + 2)),127.0.0.1:$((port + 3))
export ORDERS_URL='$(<"$dir/orders.dsn")'
export STOCK_URL='$(<"$dir/stock.dsn")'
TXT
}

# register NAME SQL creates the tables of a database and makes it a participant.
register() {
  psql -Xq -v ON_ERROR_STOP=1 -c "$2" -d "$(<"$dir/$1.dsn")"
  decree participant put "$1" --driver postgres --dsn "file:$PWD/$dir/$1.dsn" --raw-sql >/dev/null
}

start() {
  local pid
  scripts/test-databases.sh --tutorial
  [ -x bin/decree ] || make --no-print-directory build
  mkdir -p data
  if pid=$(owner); then
    fail "the tutorial is already running (pid $pid). To use it, run: . $dir/env. To stop it, run: scripts/tutorial.sh stop"
  fi
  [ ! -L "$lock" ] || remove # An earlier start was killed.
  check_ports
  ln -s $$ "$lock" || fail 'another tutorial is starting in this clone'
  trap finish EXIT
  trap 'exit 0' INT TERM HUP

  mkdir -p "$dir"
  chmod 700 "$dir" # It holds the passwords of the databases.
  echo 'Starting two PostgreSQL servers and three decree nodes.'
  uninterrupted scripts/tutorial-databases.sh -d "$dir" -p $((port + 300)) start
  write_environment
  # shellcheck source=/dev/null
  . "$dir/env"
  uninterrupted scripts/cluster.sh -d "$dir" -p "$port" start
  register stock "
    CREATE TABLE stock (item text PRIMARY KEY, quantity int NOT NULL);
    INSERT INTO stock VALUES ('coffee', 99), ('tea', 100)"
  register orders "
    CREATE TABLE orders (id serial PRIMARY KEY, item text NOT NULL, quantity int NOT NULL);
    INSERT INTO orders (item, quantity) VALUES ('coffee', 1)"

  cat <<TXT

The cluster is ready, with the participants "orders" and "stock".
Its web UI is at http://127.0.0.1:$((port + 101))

In another terminal, run these commands, and continue with docs/start/tutorial.md:

  cd $(printf %q "$PWD")
  . $dir/env
  decree status

Press Ctrl-C to stop everything and delete the data.
TXT
  # bash runs a trap only between commands, so each sleep is short.
  while :; do sleep 0.5; done
}

stop() {
  local pid
  if pid=$(owner); then
    kill -TERM "$pid" || fail "cannot stop the tutorial (pid $pid); run this as the user who started it"
    while [ "$(owner)" = "$pid" ]; do sleep 0.1; done
  elif [ ! -L "$lock" ] && [ ! -d "$dir" ]; then
    echo 'The tutorial is not running.'
    return
  fi
  finish
}

"$1"
