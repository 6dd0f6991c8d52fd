#!/bin/sh
# The reaper of a supervisor. When its standard input ends, because the supervisor closed
# it or is dead, it kills every process that works in a directory directly below WORK,
# whatever its current parent, unmounts what is mounted below MOUNTS, and removes
# DIRECTORY. The line "keep" on its input leaves the directory.
#
# usage: reaper.sh DIRECTORY WORK MOUNTS
dir=$1
work=$2
mounts=$3
keep=no

# kill_all kills those processes and counts them.
kill_all() {
  count=0
  for process in /proc/[0-9]*; do
    for home in "$work"/*/; do
      if [ "$process/cwd" -ef "$home" ] && kill -s KILL "${process#/proc/}" 2>/dev/null; then
        count=$((count + 1))
      fi
    done
  done
}

# unmount_all begins with the last mount. A file system that is still in use is detached
# lazily, because its users have been killed. Nothing may be removed through a mount.
unmount_all() {
  points=
  while read -r _ point _; do
    case $point in
      "$mounts"/*) points="$point
$points" ;;
    esac
  done < /proc/mounts
  printf '%s' "$points" | while read -r point; do
    umount "$point" 2>/dev/null || umount -l "$point" || exit
  done
}

echo ready
while read -r line; do
  [ "$line" = keep ] && keep=yes
done
kill_all
while [ "$count" != 0 ]; do kill_all; done
[ ! -r /proc/mounts ] || unmount_all || exit 1
[ "$keep" = yes ] && exit
# Database servers in the directory have reapers of their own, which may still be at
# work in it.
tries=100
until rm -rf "$dir" 2>/dev/null && [ ! -e "$dir" ]; do
  [ $((tries = tries - 1)) -gt 0 ] || exit 1
  sleep 0.1
done
