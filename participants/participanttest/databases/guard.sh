#!/bin/sh
# Supervises one temporary server. It reads one command per line from standard
# input and prints one line in response. When the input ends, because the parent
# closed it or died, it kills the server and removes its files.
#
# usage: guard.sh DIRECTORY
#
# A process belongs to the server if its working directory is DIRECTORY/data,
# regardless of its parent. "[ a -ef b ]" is a shell builtin, so scanning /proc
# forks no processes.
dir=$1
data=$dir/data

# each SIGNAL sends a signal to all the server's processes and counts them.
each() {
  count=0
  for process in /proc/[0-9]*; do
    # shellcheck disable=SC3013 # dash, bash and busybox have -ef
    if [ "$process/cwd" -ef "$data" ] && kill -s "$1" "${process#/proc/}" 2>/dev/null; then
      count=$((count + 1))
    fi
  done
}

# freeze stops all the processes, and repeats if one was forked in the meantime.
freeze() {
  before=-1
  each STOP
  while [ "$count" != "$before" ]; do
    before=$count
    each STOP
  done
}

# slay kills all the processes. It stops them first, so that none sees another die.
slay() {
  freeze
  each KILL
  while [ "$count" != 0 ]; do each KILL; done
}

# forget removes what outlives the server: PostgreSQL's interlock is a segment of
# System V shared memory, which line 7 of its pid file names.
forget() {
  # shellcheck disable=SC2046 # the line is a key and an id
  set -- $(sed -n 7p "$data/postmaster.pid" 2>/dev/null)
  [ $# = 2 ] && ipcrm -m "$2" 2>/dev/null
  rm -rf "$dir"
}

while read -r order; do
  case $order in
    kill) slay ;;
    suspend) freeze ;;
    resume) each CONT ;;
    *) echo "unknown order: $order"; continue ;;
  esac
  echo "done"
done
slay
forget
