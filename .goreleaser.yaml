# goreleaser release --snapshot --clean makes everything here without publishing it.
version: 2
project_name: decree

builds:
  - main: ./cmd/decree
    env: [CGO_ENABLED=0]
    flags: [-trimpath]
    ldflags: [-s] # the version is a constant in cmd/internal/version
    mod_timestamp: "{{ .CommitTimestamp }}"
    goos: [linux, darwin]
    goarch: [amd64, arm64]

# A release takes the version in its file names from its tag. A snapshot needs no tag.
snapshot:
  version_template: 0.7.0

archives:
  - name_template: "decree_{{ .Version }}_{{ .Os }}_{{ .Arch }}"
    files:
      - README.md
      - CHANGELOG.md
      - src: scripts/systemd/decree.* # below dst, as there are several
        dst: systemd
      - src: scripts/kubernetes/decree.yaml
        dst: kubernetes/decree.yaml

checksum:
  name_template: SHA256SUMS
  algorithm: sha256

# This needs syft in PATH. Pass --skip=sbom to build without it.
sboms:
  - artifacts: archive

nfpms:
  - package_name: decree
    description: a distributed transaction coordinator
    homepage: https://github.com/decree-tx/decree
    maintainer: the decree maintainers <maintainers@decree-tx.example>
    formats: [deb, rpm]
    bindir: /usr/bin
    dependencies: [systemd] # makes the account and the directories
    scripts:
      postinstall: scripts/systemd/after-install.sh
      preremove: scripts/systemd/before-remove.sh
      postremove: scripts/systemd/after-remove.sh
    contents:
      - src: scripts/systemd/decree.service
        dst: /usr/lib/systemd/system/decree.service
      - src: scripts/systemd/decree.sysusers
        dst: /usr/lib/sysusers.d/decree.conf
      - src: scripts/systemd/decree.tmpfiles
        dst: /usr/lib/tmpfiles.d/decree.conf
      - src: scripts/systemd/decree.yaml
        dst: /etc/decree/decree.yaml.example
        type: config
      - src: CHANGELOG.md
        dst: /usr/share/doc/decree/CHANGELOG.md

# CHANGELOG.md takes the place of a list of commits.
changelog:
  disable: true
