#!/usr/bin/env bash
# usage: try.sh DEB   in a system that boot.sh has made: installs the package, and has the
# service live through what a node of one's own does.
set -Eeuo pipefail # a failure inside a function is told too
export PATH=/usr/sbin:/usr/bin:/sbin:/bin

step() { printf 'systemd: %s\n' "$*"; }
trap 'echo "that failed"; journalctl --unit decree --no-pager --lines 20; systemctl status decree --no-pager' ERR
is() { [ "$(systemctl show --property "$1" --value decree)" = "$2" ]; }
serves() { decree health --endpoints 127.0.0.1:7101 --patience 5s; }

step 'it is installed, and waits for its configuration'
dpkg --install "$1"
is ActiveState inactive
cat >/etc/decree/decree.yaml <<'YAML'
node_id: n1
data_dir: /var/lib/decree
peers: n1=127.0.0.1:7301
YAML
systemd-tmpfiles --create decree.conf

step 'it serves as soon as it is up'
systemctl enable --now decree
serves
systemctl restart decree
serves

step 'root and its own account can administer it'
decree participant put sample --driver sim --endpoints 127.0.0.1:7101
runuser --user decree -- decree participant put sample --driver sim --endpoints 127.0.0.1:7101

step 'it sees how many connections may wait'
[ -r "/proc/$(systemctl show --property MainPID --value decree)/root/proc/sys/net/core/somaxconn" ]

step 'it is started again after a crash, also one of the Go runtime'
systemctl kill --signal QUIT decree
until is NRestarts 1 && is ActiveState active; do sleep 0.1; done
serves

step 'an upgrade leaves it running'
before=$(systemctl show --property MainPID --value decree)
dpkg --install "$1"
is MainPID "$before"

step 'it is not started again with a mistake in its configuration'
echo 'grpc_addr: nowhere' >>/etc/decree/decree.yaml
if systemctl restart decree; then false; fi
is ActiveState failed
is ExecMainStatus 2

step 'it is removed, and its data is not'
dpkg --remove decree
[ -e /var/lib/decree/node.json ]
[ ! -e /etc/systemd/system/multi-user.target.wants/decree.service ]
