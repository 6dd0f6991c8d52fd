#!/usr/bin/env bash
# Runs a three-node decree cluster on loopback, for experiments and failure drills.
# It kills only processes that it started: each pid file is checked against the
# command line of the process.
set -euo pipefail

usage() {
  cat <<'TXT'
Usage: scripts/cluster.sh [-d DIR] [-p PORT] COMMAND

  start          start n1, n2 and n3, and wait until there is a leader
  stop           stop all nodes gracefully; their data is kept
  status         show the state of the cluster and of its processes
  kill-leader    kill -9 the leader
  pause-leader   pause the leader with SIGSTOP, to simulate a hung machine
  resume         resume paused nodes
  restart [NODE] restart a node with its existing data;
                 without NODE, start the nodes that are not running
  logs [NODE]    follow the logs

  -d DIR    keep data, logs and pid files here (default: data)
  -p PORT   serve gRPC at PORT+1 to PORT+3, HTTP at PORT+101 to PORT+103, and
            Raft at PORT+201 to PORT+203 (default: 7100; remembered in DIR)

The script builds bin/decree if it is missing. Set DECREE_BIN to use another binary.
TXT
}

fail() { printf 'cluster.sh: %s\n' "$*" >&2; exit 1; }

top=$(cd "$(dirname "$0")/.." && pwd)
dir=$top/data
port=
self=cluster.sh # Advice repeats the option -d, without which a command would reach another cluster.
while getopts 'd:p:h' option; do
  case $option in
    d) dir=$OPTARG self="cluster.sh -d $(printf %q "$OPTARG")" ;;
    p) port=$OPTARG ;;
    h) usage; exit 0 ;;
    *) usage >&2; exit 2 ;;
  esac
done
shift $((OPTIND - 1))
[ $# -ge 1 ] || { usage >&2; exit 2; }
command=$1
shift

bin=${DECREE_BIN:-$top/bin/decree}
unset DECREE_BIN # else the server would take it for a setting
nodes=(n1 n2 n3)

mkdir -p "$dir"
dir=$(cd "$dir" && pwd)
[ -n "$port" ] || { [ ! -f "$dir/port" ] || port=$(<"$dir/port"); }
port=${port:-7100}
[[ $port =~ ^[1-9][0-9]{0,4}$ && $port -lt 65000 ]] || fail "invalid port $port: expected a number below 65000"

number() { printf '%s' "${1#n}"; }
grpc_of() { printf '127.0.0.1:%d' $((port + $(number "$1"))); }
http_of() { printf '127.0.0.1:%d' $((port + 100 + $(number "$1"))); }
raft_of() { printf '127.0.0.1:%d' $((port + 200 + $(number "$1"))); }
operator_of() { printf '127.0.0.1:%d' $((port + 400 + $(number "$1"))); }
endpoints=$(grpc_of n1),$(grpc_of n2),$(grpc_of n3)
peers=n1=$(raft_of n1),n2=$(raft_of n2),n3=$(raft_of n3)

known() {
  local node
  for node in "${nodes[@]}"; do [ "$node" != "$1" ] || return 0; done
  fail "unknown node $1; the nodes are ${nodes[*]}"
}

# pid_of prints the pid of a running node. A pid file may be stale and its number
# in use by another program, so the command line must name the node's data.
pid_of() {
  local pid args _
  [ -f "$dir/$1.pid" ] && pid=$(<"$dir/$1.pid") || return 1
  for _ in {1..20}; do
    args=$(ps -ww -o args= -p "$pid" 2>/dev/null) || return 1
    case " $args " in
      *" --data-dir $dir/$1 "*) printf '%s' "$pid"; return ;;
      ' ['*) sleep 0.01 ;; # it has no command line while it becomes the server
      *) return 1 ;;
    esac
  done
  return 1
}

# alive tells a running process from none, and from one that has ended and that
# its parent has not noticed yet.
alive() { [[ $(ps -o state= -p "$1" 2>/dev/null) == [!Z]* ]]; }

paused() { [[ $(ps -o state= -p "$1" 2>/dev/null) == *T* ]]; }

launch() {
  local node=$1
  nohup "$bin" server --node-id "$node" --data-dir "$dir/$node" --peers "$peers" \
    --raft-addr "$(raft_of "$node")" --grpc-addr "$(grpc_of "$node")" --http-addr "$(http_of "$node")" \
    --operator-addr "$(operator_of "$node")" \
    >>"$dir/$node.log" 2>&1 </dev/null &
  printf '%d\n' $! >"$dir/$node.pid"
  # Until the process has become the server, pid_of does not know it.
  until pid_of "$node" >/dev/null || ! alive $!; do sleep 0.01; done
}

# gone waits until a process has ended, for at most the given seconds.
gone() {
  local tries=$(($2 * 50))
  while alive "$1"; do
    [ $((tries--)) -gt 0 ] || return 1
    sleep 0.02
  done
}

# halt stops nodes gracefully, side by side, and after a while not so.
halt() {
  local node pid
  for node in "$@"; do
    pid=$(pid_of "$node") || continue
    kill -TERM "$pid"
    kill -CONT "$pid"
  done
  for node in "$@"; do
    if pid=$(pid_of "$node") && ! gone "$pid" 15; then
      kill -KILL "$pid"
      gone "$pid" 5 || fail "$node (pid $pid) did not exit"
    fi
    rm -f "$dir/$node.pid"
  done
}

# leader prints the leader's id, as the nodes at the given endpoints know it.
leader() { "$bin" cluster status --quiet --patience 2s --endpoints "$1" 2>/dev/null; }

# running_leader prints the id of a leader whose process runs. Followers name a
# dead leader until they have missed it.
running_leader() {
  local node _
  for _ in {1..100}; do
    if node=$(leader "$endpoints") && pid_of "$node" >/dev/null; then
      printf '%s' "$node"
      return
    fi
    sleep 0.1
  done
  fail "there is no leader; see $self status"
}

# await_leader waits until the nodes at the endpoints know a leader, and gives up
# when one of the nodes has ended. It prints the leader.
await_leader() {
  local node _ asked=$1
  shift
  for _ in {1..200}; do
    for node in "$@"; do
      pid_of "$node" >/dev/null || { tail -n 5 "$dir/$node.log" >&2; fail "$node has exited; its log is $dir/$node.log"; }
    done
    if node=$(leader "$asked"); then
      printf '%s leads\n' "$node"
      return
    fi
    sleep 0.1
  done
  fail "there is no leader; the logs are $dir/n*.log"
}

start() {
  local node pid
  for node in "${nodes[@]}"; do
    if pid=$(pid_of "$node"); then fail "$node is already running (pid $pid); run $self stop first"; fi
  done
  for node in "${nodes[@]}"; do launch "$node"; done
  # Whoever has the ports of a node that has ended must not be taken for it.
  if ! (await_leader "$endpoints" "${nodes[@]}"); then
    halt "${nodes[@]}"
    if tail -qn 5 "$dir"/n?.log | grep -q 'port in use'; then
      fail "nothing was started: another cluster or program is using these ports, and decree commands would go to it; choose other ports, such as -p $((port < 64000 ? port + 1000 : 7100))"
    fi
    fail "nothing was started"
  fi
  printf '%d\n' "$port" >"$dir/port"
  printf 'gRPC   %s\nHTTP   http://%s http://%s http://%s\ndata   %s\n' "$endpoints" \
    "$(http_of n1)" "$(http_of n2)" "$(http_of n3)" "$dir"
  [ "$port" = 7100 ] || printf 'set    export DECREE_ENDPOINTS=%s\n' "$endpoints"
}

stop() {
  halt "${nodes[@]}"
  echo 'stopped'
}

# status asks only the nodes that can answer. decree does not know which member is behind a silent
# endpoint, so it would print one row for the member and another for the endpoint.
status() {
  local node pid asked='' processes=() code=0
  for node in "${nodes[@]}"; do
    if ! pid=$(pid_of "$node"); then
      processes+=("$node  not running")
    elif paused "$pid"; then
      processes+=("$node  paused, pid $pid")
    else
      processes+=("$node  running, pid $pid")
      asked+=${asked:+,}$(grpc_of "$node")
    fi
  done
  if [ -n "$asked" ]; then
    "$bin" cluster status --patience 3s --endpoints "$asked" || code=$?
  else
    code=6
  fi
  printf '%s\n' '' "${processes[@]}"
  return "$code"
}

kill_leader() {
  local node pid
  ours
  node=$(running_leader)
  pid=$(pid_of "$node")
  kill -KILL "$pid"
  gone "$pid" 5 || fail "$node (pid $pid) did not exit"
  rm -f "$dir/$node.pid"
  printf 'killed %s (pid %s); bring it back with: %s restart\n' "$node" "$pid" "$self"
}

pause_leader() {
  local node pid
  ours
  node=$(running_leader)
  pid=$(pid_of "$node")
  kill -STOP "$pid"
  printf 'paused %s (pid %s); resume it with: %s resume\n' "$node" "$pid" "$self"
}

resume() {
  local node pid any=no
  for node in "${nodes[@]}"; do
    if pid=$(pid_of "$node") && paused "$pid"; then
      kill -CONT "$pid"
      printf 'resumed %s (pid %s)\n' "$node" "$pid"
      any=yes
    fi
  done
  [ "$any" = yes ] || echo 'no node is paused'
}

restart() {
  local node dead=()
  if [ $# = 0 ]; then
    for node in "${nodes[@]}"; do pid_of "$node" >/dev/null || dead+=("$node"); done
    [ ${#dead[@]} -gt 0 ] || fail "all nodes are running; to restart one of them, name it: ${nodes[*]}"
    set -- "${dead[@]}"
  fi
  for node in "$@"; do known "$node"; done
  halt "$@"
  for node in "$@"; do launch "$node"; done
  for node in "$@"; do await_leader "$(grpc_of "$node")" "$node"; done
}

# ours fails unless a node of this cluster runs: else its ports may be somebody else's.
ours() {
  local node
  for node in "${nodes[@]}"; do ! pid_of "$node" >/dev/null || return 0; done
  fail "no node is running in $dir; start the cluster with: $self start"
}

logs() {
  local node files=()
  [ $# = 0 ] || known "$1"
  for node in "${@:-${nodes[@]}}"; do files+=("$dir/$node.log"); done
  exec tail -n 20 -F "${files[@]}"
}

[ -x "$bin" ] || make -C "$top" --no-print-directory build
case $command in
  start) start ;;
  stop) stop ;;
  status) status ;;
  kill-leader) kill_leader ;;
  pause-leader) pause_leader ;;
  resume) resume ;;
  restart) [ $# -le 1 ] || fail 'restart takes at most one node'; restart "$@" ;;
  logs) logs "$@" ;;
  *) usage >&2; exit 2 ;;
esac
