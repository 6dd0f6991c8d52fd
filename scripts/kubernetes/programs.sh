#!/usr/bin/env bash
# usage: programs.sh helm | control-plane
# Installs Helm, or the Kubernetes servers with kubectl and etcd, from conda-forge into the user's
# cache directory. Prints the directory for PATH.
set -euo pipefail

case ${1-} in
  helm) packages=("kubernetes-helm=${HELM_VERSION:-4.2}") ;;
  control-plane) packages=(kubernetes-{server,client}'=1.34' 'etcd=3') ;;
  *) echo 'usage: programs.sh helm | control-plane' >&2; exit 2 ;;
esac
at=${XDG_CACHE_HOME:-$HOME/.cache}/decree-kubernetes/${packages[0]/=/-}
mkdir -p "${at%/*}"
exec 9>"$at.lock"
flock 9 # another run may be installing it
if [ ! -e "$at/complete" ]; then
  command -v micromamba >/dev/null || { echo "programs.sh: $1 comes from conda-forge, but micromamba is not installed" >&2; exit 1; }
  rm -rf "$at"
  micromamba create --quiet --yes --prefix "$at" --override-channels -c conda-forge "${packages[@]}" >&2
  touch "$at/complete"
fi
echo "$at/bin"
