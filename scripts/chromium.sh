#!/usr/bin/env bash
# Installs a browser and a font for the tests of the web UI. It prefers Chromium's headless shell, which
# needs less processor time than the whole browser, and falls back to a browser that is already installed.
set -euo pipefail

[ -n "${CHROMIUM-}" ] && command -v "$CHROMIUM" >/dev/null && exit
problem=$("$(dirname "$0")/install.sh" chromium-headless-shell chromium-headless-shell fonts-dejavu-core 2>&1) && exit
for name in chromium chromium-browser google-chrome; do
  command -v "$name" >/dev/null && exit
done

echo "$problem" >&2
echo 'chromium.sh: to use another browser, set CHROMIUM=/path/to/chrome' >&2
exit 1
