#!/usr/bin/env bash
# Tests the chart under load on a real Kubernetes control plane. It needs root. The arguments are
# flags of go test, such as -run /Lifecycle.
set -euo pipefail
cd "$(dirname "$0")/../.."

scripts/test-databases.sh
scripts/install.sh ip iproute2
helm=$(scripts/kubernetes/programs.sh helm)
servers=$(scripts/kubernetes/programs.sh control-plane)
PATH=$helm:$servers:$PATH DECREE_TEST_TIER=separate \
  scripts/with-programs.sh seaweedfs scripts/test.sh ./cmd/internal/tests/kubernetes -parallel 4 "$@"
