#!/usr/bin/env bash
# Installs the programs and modules of CI's later steps, so that the network is busy while the first step
# compiles. Each step still installs what it lacks, and fails if it cannot, so this script never fails.
set -u
cd "$(dirname "$0")" || exit 1
exec >/dev/null # The scripts print their directories.

{
  ./test-databases.sh
  ./install.sh shellcheck shellcheck mypy pyflakes3
  ./chromium.sh
  for server in nats-2 nats-2.10 rabbitmq-4 pgbouncer-1 kafka-4.1; do ./database-programs.sh "$server"; done
} &
{
  for server in seaweedfs mysql-8.4 ruby-3.3; do ./database-programs.sh "$server"; done
  for language in python node java; do ./orm-programs.sh "$language"; done
  kubernetes/programs.sh helm
} &
for module in .. lint buf ../cmd/internal/tests/{webui,orm/goapp}; do go mod download -C "$module"; done
wait
