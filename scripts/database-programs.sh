#!/usr/bin/env bash
# Brings the programs of one version of a database server or a message broker, whatever this
# machine's own suite has. They are unpacked into the user's cache directory. Only Maven and Java,
# which Kafka needs, are installed if they are missing.
set -euo pipefail

# A server's name, where its packages come from (a Debian suite, conda-forge or Maven), and their names.
servers='
postgresql-15  bookworm     postgresql-15 postgresql-client-15
postgresql-17  trixie       postgresql-17 postgresql-client-17
postgresql-18  sid          postgresql-18 postgresql-client-18
mariadb-10.11  bookworm     mariadb-server-core mariadb-client-core mariadb-client
mariadb-11.8   trixie       mariadb-server-core mariadb-client-core mariadb-client
mysql-8.0      conda-forge  mysql-server=8.0 mysql-client=8.0
mysql-8.4      conda-forge  mysql-server=8.4 mysql-client=8.4
mysql-9.7      sid          mysql-server-core mysql-client-core
'
# Message brokers, a connection pooler, a failover manager, an object store and Ruby, which the tests take from here.
brokers='
nats-2         bookworm     nats-server
nats-2.10      trixie       nats-server
nats-newest    sid          nats-server
rabbitmq-4     trixie       rabbitmq-server
kafka-4.1      maven        org.apache.kafka:kafka_2.13:4.1.1 org.slf4j:slf4j-simple:1.7.36
pgbouncer-1    trixie       pgbouncer
patroni-4.1    conda-forge  python=3.12 pip psycopg2=2.9 etcd=3
seaweedfs      conda-forge  seaweedfs=4
ruby-3.3       trixie       ruby ruby-activerecord ruby-pg ruby-mysql2
'

usage() {
  cat <<'TXT'
Usage: scripts/database-programs.sh SERVER | --list

Prints the directory that has the server's programs, for PATH:

  PATH=$(scripts/database-programs.sh mysql-8.4):$PATH DECREE_TEST_ENGINE=mysql go test ./participants/mysql

Debian's builds require apt-get, conda-forge's require micromamba, and Kafka requires Maven and
Java 17 or later. Each server is unpacked once, into $XDG_CACHE_HOME/decree-databases or
~/.cache/decree-databases. For root the directory is /var/cache/decree-databases, which the
unprivileged server can read.
TXT
}

fail() { printf 'database-programs.sh: %s\n' "$*" >&2; exit 1; }

# quietly COMMAND... shows what it printed only if it failed.
quietly() {
  local log
  log=$("$@" 2>&1 </dev/null) || { printf '%s\n' "$log" >&2; return 1; }
}

# unpack_debian SUITE PACKAGE... unpacks them, and the libraries that they need, into $root.
unpack_debian() {
  local suite=$1 archive apt wanted deb
  shift
  command -v apt-get >/dev/null || fail "$name comes from Debian's packages, but apt-get is not installed"
  # shellcheck disable=SC2016 # the words in $() are apt's
  archive=$(apt-get indextargets --format '$(ORIGIN) $(COMPONENT) $(REPO_URI)' 'Created-By: Packages' |
    awk '$1 == "Debian" && $2 == "main" { print $3; exit }')
  [ -n "$archive" ] || fail "apt has no Debian archive to download $name from; if this is Debian, run apt-get update"

  # An apt of its own, for which nothing is installed. The servers of one suite share its package lists.
  local state=$cache/apt-$suite
  exec 8>"$state.lock"
  flock 8
  mkdir -p "$state"/{lists,archives}/partial
  : >>"$state/status"
  echo "deb [target=Packages signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $archive $suite main" >"$state/sources.list"
  apt=(apt-get -qq -o "Dir::State::Lists=$state/lists" -o "Dir::State::status=$state/status"
    -o "Dir::Cache=$state" -o Dir::Cache::pkgcache=pkgcache.bin
    -o "Dir::Etc::sourcelist=$state/sources.list" -o Dir::Etc::sourceparts=/dev/null -o Dir::Etc::preferencesparts=/dev/null
    -o Acquire::Languages=none -o Acquire::Retries=3 -o APT::Install-Recommends=false -o APT::Sandbox::User=root)
  quietly "${apt[@]}" update || fail "cannot download the package lists of Debian $suite"
  wanted=$("${apt[@]}" --simulate install "$@" | awk -v asked=" $* " '
    $1 == "Inst" && (index(asked, " " $2 " ") || $2 ~ /^(lib|erlang-|ruby|zlib)/ && $2 !~ /perl|llvm/) { print $2 }') ||
    fail "Debian's $suite does not have $*"
  # shellcheck disable=SC2086 # a name a word
  (cd "$work" && quietly "${apt[@]}" download $wanted) || fail "the packages of $name cannot be downloaded"
  for deb in "$work"/*.deb; do dpkg-deb -x "$deb" "$root"; done
  rm -rf "$root"/usr/share/{doc,man,locale}
  # PostgreSQL does without its compiler if it is not there, but not without half of it.
  rm -f "$root"/usr/lib/postgresql/*/lib/llvmjit.so
  use_own_libraries
}

# use_own_libraries has each program run with the loader and the libraries of its own suite.
use_own_libraries() {
  local loader libraries program path
  loader=$(find "$root" -type f -name 'ld-linux*.so.*')
  libraries=$root/usr/lib/$(basename "${loader%/*}"):${loader%/*}
  for program in "${programs[@]}"; do
    for path in "$root"/usr/{bin,sbin}/"$program" "$root"/usr/lib/{postgresql/*,erlang/erts-*,erlang/lib/*/priv}/bin/"$program"; do
      if [ ! -f "$path" ] || [ "$(head -c 4 "$path" | tail -c 3)" != ELF ]; then continue; fi
      mv "$path" "$path.elf"
      printf '#!/bin/sh\nexec "%s" --argv0 "%s" --library-path "%s" "%s" "$@"\n' "$loader" "$path" "$libraries" "$path.elf" >"$path"
      chmod 755 "$path"
    done
  done
}

unpack_conda_forge() {
  command -v micromamba >/dev/null || fail "$name comes from conda-forge, but micromamba is not installed"
  quietly micromamba create -y -p "$root" --override-channels -c conda-forge "$@" ||
    fail "cannot download $* from conda-forge"
}

# unpack_maven GROUP:ARTIFACT:VERSION... copies their jars, and those that they need, into $root.
unpack_maven() {
  local coordinates group artifact version
  "$(dirname "$0")/install.sh" mvn maven default-jre-headless || fail "$name comes from Maven Central, but Maven is not installed"
  {
    echo '<project><modelVersion>4.0.0</modelVersion><groupId>decree</groupId><artifactId>server</artifactId><version>1</version><dependencies>'
    for coordinates; do
      IFS=: read -r group artifact version <<<"$coordinates"
      echo "<dependency><groupId>$group</groupId><artifactId>$artifact</artifactId><version>$version</version></dependency>"
    done
    echo '</dependencies></project>'
  } >"$work/pom.xml"
  MAVEN_OPTS="-XX:TieredStopAtLevel=1 ${MAVEN_OPTS-}" quietly mvn --batch-mode --quiet --strict-checksums --file "$work/pom.xml" \
    -Dmaven.repo.local="$work/repository" -DoutputDirectory="$root" -DincludeScope=runtime \
    org.apache.maven.plugins:maven-dependency-plugin:3.8.1:copy-dependencies || fail "cannot download $* with Maven"
}

# link_programs makes the directory for PATH, which has nothing but the server's programs.
link_programs() {
  local program path
  mkdir "$work/bin"
  for program in "${programs[@]}"; do
    for path in "$root"/{bin,usr/bin,usr/sbin}/"$program" "$root"/usr/lib/postgresql/*/bin/"$program"; do
      [ ! -x "$path" ] || ln -sf "$path" "$work/bin/$program"
    done
  done
}

# link_rabbitmq is link_programs for RabbitMQ. It also puts the Erlang runtime in RabbitMQ's own bin
# directory, where the tests look for it.
link_rabbitmq() {
  local erlang=$root/usr/lib/erlang own=$root/usr/lib/rabbitmq/bin
  sed "s|ROOTDIR=/usr/lib/erlang|ROOTDIR='$erlang'|" "$erlang/bin/erl" >"$own/erl"
  chmod 755 "$own/erl"
  ln -s "$erlang"/erts-*/bin/epmd "$own/epmd"
  # rabbitmqctl is an escript.
  printf '#!/bin/sh\nESCRIPT_EMULATOR="%s" exec "%s" "$@"\n' "$own/erl" "$(echo "$erlang"/erts-*/bin/escript)" >"$own/escript"
  chmod 755 "$own/escript"
  mkdir "$work/bin"
  ln -s "$own"/{rabbitmq-server,erl,epmd,escript} "$work/bin/"
}

# link_kafka is link_programs for Kafka. Its one program, kafka-java, is java with Kafka's class path.
link_kafka() {
  mkdir "$work/bin"
  printf '#!/bin/sh\nexec java -cp "%s/*" "$@"\n' "$root" >"$work/bin/kafka-java"
  chmod 755 "$work/bin/kafka-java"
}

# link_ruby is link_programs for Ruby, which would look for its libraries and gems under /usr.
link_ruby() {
  local libraries gems
  libraries=$(printf '%s:' "$root"/usr/lib/ruby/{vendor_ruby,[0-9]*} "$root"/usr/lib/*/ruby/{vendor_ruby/,}[0-9]*)
  gems=$(printf '%s:' "$root"/usr/lib/ruby/gems/* "$root"/usr/share/rubygems-integration/*)
  mkdir "$work/bin"
  printf '#!/bin/sh\nRUBYLIB="%s" GEM_PATH="%s" exec "%s" "$@"\n' "${libraries%:}" "${gems%:}" "$root/usr/bin/${programs[0]}" >"$work/bin/ruby"
  chmod 755 "$work/bin/ruby"
}

case ${1-} in
  --list) awk 'NF { print $1 }' <<<"$servers"; exit ;;
  -h | --help) usage; exit ;;
esac
[ $# = 1 ] || { usage >&2; exit 2; }
name=$1
read -r _ from packages < <(grep "^$name " <<<"$servers$brokers") ||
  fail "unknown server $name; the servers are: $(awk 'NF { print $1 }' <<<"$servers$brokers" | xargs)"

if [ -n "${XDG_CACHE_HOME-}" ] || [ "$(id -u)" != 0 ]; then
  cache=${XDG_CACHE_HOME:-$HOME/.cache}/decree-databases
else
  cache=/var/cache/decree-databases
fi
mkdir -p "$cache"
exec 9>"$cache/$name.lock"
flock 9 # another run may be unpacking it
at=$cache/$name bin=$at/bin
# A cached copy of a database may have been unpacked without the program that streams its log, and one of RabbitMQ without escript.
log_reader=$(find "$bin" -name '*binlog' -o -name pg_receivewal 2>/dev/null || true)
if [[ ! -d $bin || $servers == *"$name "* && -z $log_reader || $name == rabbitmq-* && ! -x $bin/escript ]]; then
  root=$at/root work=$at/work
  rm -rf "$at"
  mkdir -p "$work"
  trap 'rm -rf "$work"; [ -d "$bin" ] || rm -rf "$at"' EXIT
  case $name in # the server is the first
    postgresql-*) programs=(postgres initdb psql pg_basebackup pg_dump pg_receivewal pg_restore) ;;
    mariadb-*) programs=(mariadbd mariadb mariadb-binlog mariadb-dump mariadb-import mariadb-install-db my_print_defaults resolveip) ;;
    mysql-*) programs=(mysqld mysql mysqlbinlog mysqldump) ;;
    nats-*) programs=(nats-server) ;;
    patroni-*) programs=(patroni patronictl etcd) ;;
    seaweedfs) programs=(weed) ;;
    pgbouncer-*) programs=(pgbouncer) ;;
    ruby-*) programs=("${name/-/}") ;;
    rabbitmq-*) programs=(erlexec escript beam.smp erl_child_setup inet_gethost epmd memsup cpu_sup) ;;
  esac
  read -ra packages <<<"$packages"
  case $from in
    conda-forge) unpack_conda_forge "${packages[@]}" ;;
    maven) unpack_maven "${packages[@]}" ;;
    *) unpack_debian "$from" "${packages[@]}" ;;
  esac
  if [[ $name == patroni-* ]]; then
    quietly "$root/bin/pip" install "patroni[etcd3]==${name##*-}.*" || fail "cannot download $name from PyPI"
  fi
  case $name in
    rabbitmq-*)
      link_rabbitmq
      said=$(cd "$root/usr/lib/rabbitmq/lib" && echo rabbitmq_server-*) said=${said#rabbitmq_server-} # It has no --version.
      ;;
    kafka-*)
      link_kafka
      said=$("$work/bin/kafka-java" -XX:TieredStopAtLevel=1 kafka.Kafka --version 2>&1) || fail "$name needs Java 17 or later: $said"
      said=${said##*$'\n'} # It logs a line first.
      ;;
    ruby-*)
      link_ruby
      said=$("$work/bin/ruby" --version) || fail "$name was unpacked, but does not run"
      ;;
    seaweedfs)
      link_programs
      quietly "$work/bin/weed" version || fail "$name was unpacked, but does not run"
      ;;
    *)
      link_programs
      said=$("$work/bin/${programs[0]}" --version) || fail "$name was unpacked, but does not run"
      ;;
  esac
  # A suite that is still worked on goes on to the next version.
  [[ $name != *-[0-9]* || " $said" == *[\ v]"${name##*-}."* ]] || fail "$from does not provide the version of $name: $said"
  mv "$work/bin" "$bin"
fi
# A cached copy may have been linked without the programs that restore a dump.
for path in "$at"/root/{bin,usr/bin,usr/lib/postgresql/*/bin}/{mariadb-import,pg_restore}; do
  [[ -x $path && ! -e $bin/${path##*/} && $servers == *"$name "* ]] || continue
  root=$at/root programs=("${path##*/}")
  [ "$from" = conda-forge ] || use_own_libraries
  ln -s "$path" "$bin/"
done
echo "$bin"
