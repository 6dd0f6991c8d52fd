#!/usr/bin/env bash
# Usage: scripts/with-programs.sh SERVER COMMAND...
#
# Runs a command with the programs of a server in scripts/database-programs.sh first on its PATH.
set -euo pipefail
programs=$("$(dirname "$0")/database-programs.sh" "${1?name a server, such as mysql-8.4}")
PATH=$programs:$PATH exec "${@:2}"
