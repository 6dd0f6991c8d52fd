name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  ci:
    name: ${{ matrix.name }}
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    strategy:
      fail-fast: false
      matrix:
        # make lint checks that these are the steps of .ci/run.
        include:
          - name: tests
            steps: build test goapp
          - name: faults
            steps: shop chaos web-ui
          - name: static
            steps: lint generated chart monitoring compatible mutants
    # The scripts take most programs from Debian. The disk fault tests mount file systems on loop
    # devices, which requires a privileged container. --init reaps the processes that tests kill.
    container:
      image: golang:1.27-bookworm
      options: --privileged --init
      volumes:
        - /dev:/dev
    steps:
      - uses: actions/checkout@v4
        with:
          # The API comparison and the upgrade tests build the releases from the history.
          fetch-depth: 0
          persist-credentials: false
      - name: Let git use a checkout that another user owns
        run: |
          git config --global --add safe.directory "$GITHUB_WORKSPACE"
          git config --global --add safe.directory "$GITHUB_WORKSPACE/.git"
      # The ORM tests and the Python linters come from conda-forge.
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
          micromamba-binary-path: /usr/local/bin/micromamba
      # A cache cannot be changed, so each commit saves a new one. Go removes the objects that are no longer used.
      - name: Cache Go's modules and objects
        uses: actions/cache@v4
        with:
          path: |
            /go/pkg/mod
            ~/.cache/go-build
            ~/.cache/staticcheck
          key: go-${{ matrix.name }}-${{ github.sha }}
          restore-keys: go-${{ matrix.name }}-
      - name: Cache the servers and the libraries' dependencies
        uses: actions/cache@v4
        with:
          path: |
            /var/cache/decree-databases
            ~/.cache/decree-*
            ~/.npm
          key: programs-${{ matrix.name }}-${{ hashFiles('scripts/**/*programs.sh', 'transport/sdk/**/pom.xml', 'transport/sdk/**/package-lock.json', 'transport/sdk/python/tests/requirements-*.txt') }}
      - run: .ci/run ${{ matrix.steps }}
