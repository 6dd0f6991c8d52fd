#!/usr/bin/env bash
# Usage: scripts/install.sh PROGRAM PACKAGE...
#
# Installs the Debian packages unless PROGRAM is already on the PATH. It uses apt-get, as root or
# through sudo if that needs no password, and fails if PROGRAM is still missing afterwards.
set -euo pipefail

program=$1
shift
packages=("$@")
PATH=$PATH:/usr/sbin:/sbin
command -v "$program" >/dev/null && exit

fail() {
  echo "$program is missing and could not be installed: $1. Install these packages: ${packages[*]}" >&2
  exit 1
}

command -v apt-get >/dev/null || fail 'this system has no apt-get'
apt=(env DEBIAN_FRONTEND=noninteractive apt-get)
if [ "$(id -u)" != 0 ]; then
  sudo -n true 2>/dev/null || fail 'installing requires root'
  apt=(sudo -n "${apt[@]}")
fi
exec 9<"$0"
flock 9 # Two steps of CI may install at once, and apt-get fails instead of waiting.
echo "installing ${packages[*]}" >&2
install=("${apt[@]}" install -y --no-install-recommends "${packages[@]}")
# The package lists are usually current, and updating them takes longer than a small installation.
if ! log=$({ "${install[@]}" || { "${apt[@]}" update && "${install[@]}"; }; } 2>&1 </dev/null 9<&-); then
  printf '%s\n' "$log" >&2
  fail 'apt-get failed'
fi
command -v "$program" >/dev/null || fail 'the packages do not provide it'
