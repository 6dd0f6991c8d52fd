#!/usr/bin/env bash
# Provides the programs that the Python, Node and Java libraries are tested and linted with. They are
# unpacked into the user's cache directory, and nothing is installed on the system.
set -euo pipefail

# The versions that the libraries require.
python=3.15
node=26
java=25
maven=3.10.3

usage() {
  cat <<'TXT'
Usage: scripts/orm-programs.sh python | python-oldest | node | java

Prints a directory for PATH:

  python   has python with the drivers and ORMs from PyPI, Redis, ruff and mypy; python-oldest has
           the oldest drivers and ORMs that the library supports, and no linters
  node     has node and npm
  java     has mvn, which finds a JDK in that directory or on the system

  PATH=$(scripts/orm-programs.sh python):$PATH ruff check transport/sdk/python

They come from conda-forge, which requires micromamba, unless the system has the required versions
of Node, or of Maven and the JDK. Installing the Python packages requires a C compiler.
They are unpacked once, into $XDG_CACHE_HOME/decree-orm or ~/.cache/decree-orm.
TXT
}

fail() { printf 'orm-programs.sh: %s\n' "$*" >&2; exit 1; }

# environment NAME FINISH EXTRAS PACKAGE... creates an environment unless it exists, and prints its bin
# directory. The command FINISH gets the new directory, and adds what the text EXTRAS describes.
# The directory's name depends on the packages and the extras, so a change creates a new environment.
environment() {
  local name=$1 finish=$2 extras=$3 cache=${XDG_CACHE_HOME:-$HOME/.cache}/decree-orm at log
  shift 3
  at=$cache/$name-$(cksum <<<"$*$extras" | cut -d ' ' -f 1)
  mkdir -p "$cache"
  exec 9>"$cache/$name.lock"
  flock 9 # Another run may be creating it.
  if [ ! -e "$at/complete" ]; then
    command -v micromamba >/dev/null ||
      fail "the $name environment comes from conda-forge, but micromamba is not on the PATH. Install micromamba as its documentation describes, and try again."
    echo "installing $*" >&2
    rm -rf "$at"
    # Without --no-pyc, compiling every module takes longer than the download.
    log=$(micromamba create -y --no-pyc -p "$at" --override-channels -c conda-forge "$@" 2>&1 </dev/null) ||
      { printf '%s\n' "$log" >&2; fail "cannot install $* from conda-forge"; }
    log=$("$finish" "$at" 2>&1 </dev/null) || { printf '%s\n' "$log" >&2; fail "cannot complete the $name environment"; }
    touch "$at/complete"
  fi
  echo "$at/bin"
}

node_directory() {
  if command -v node >/dev/null && [ -x "$(dirname "$(command -v node)")/npm" ] &&
    [ "$(node -p 'parseInt(process.versions.node)')" -eq "$node" ]; then
    dirname "$(command -v node)"
  else
    environment node true "" "nodejs=$node"
  fi
}

# conda-forge has an older Maven, which downloads the required one.
add_maven() {
  JAVA_HOME=$1/lib/jvm "$1/bin/mvn" --batch-mode --quiet --strict-checksums -Dmaven.repo.local="$1/repository" \
    org.apache.maven.plugins:maven-dependency-plugin:3.8.1:copy -DoutputDirectory="$1" \
    -Dartifact="org.apache.maven:apache-maven:$maven:tar.gz:bin" &&
    tar -xzf "$1/apache-maven-$maven-bin.tar.gz" -C "$1" && ln -sf "$1/apache-maven-$maven/bin/mvn" "$1/bin/mvn"
}

java_directory() {
  if [[ $(mvn --version 2>&1) == *"Maven ${maven%.*}."* && $(javac -version 2>&1) == "javac $java"* ]]; then
    dirname "$(command -v mvn)"
  else
    environment java add_maven "$maven" "openjdk=$java" maven
  fi
}

# PyPI has no Linux wheel of mysqlclient, so pip compiles it against the environment's client library.
add_requirements() {
  MYSQLCLIENT_CFLAGS="-I$1/include/mysql" MYSQLCLIENT_LDFLAGS="-L$1/lib -Wl,-rpath,$1/lib -lmysqlclient" \
    "$1/bin/python" -m pip install --no-compile -r "$requirements"
}

# python_directory newest|oldest prints the directory of a Python that has those requirements.
python_directory() {
  requirements=$(dirname "$0")/../transport/sdk/python/tests/requirements-$1.txt
  environment python add_requirements "$(cat "$requirements")" "python=$python" pip setuptools redis-server mysql-devel
}

case ${1-} in
  python) python_directory newest ;;
  python-oldest) python_directory oldest ;;
  node) node_directory ;;
  java) java_directory ;;
  -h | --help) usage ;;
  *) usage >&2; exit 2 ;;
esac
