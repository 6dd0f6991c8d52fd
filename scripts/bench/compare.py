#!/usr/bin/env python3
"""Measures binaries of decree by turns, so that what the machine does meanwhile is the same for all.

scripts/bench/compare.py --flags '--ramp 1,64' ./decree-old bin/decree 'bin/decree --log-store wal'
scripts/bench/compare.py --flags '--clients 64 --keys' ./decree-old bin/decree
scripts/bench/compare.py --flags '--participants postgres --ramp 1,64' ./decree-old bin/decree

Clients are those of the last one. Figures are medians; switches are those of leader, followers,
participants and clients, for a transaction.
"""
import argparse
import json
import shlex
import subprocess
import sys
from statistics import median
from typing import Any

Measured = dict[str, Any]  # a round of `decree bench -o json`
ROLES = ["leader", "followers", "participants", "clients"]


def slow_disk(milliseconds: float) -> list[str]:
    """What runs a command with each sync so much slower."""
    syncs = "fsync,fdatasync"
    return ["strace", "-f", "--seccomp-bpf", "-o", "/dev/null", "-e", f"trace={syncs}", "-e", "signal=none",
            "-e", f"inject={syncs}:delay_exit={round(1000 * milliseconds)}"]


def measure(command: list[str]) -> list[tuple[str, Measured]]:
    """Each round of a bench, with the name of its load."""
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    if done.returncode != 0:
        sys.exit(f"{shlex.join(command)} failed:\n{done.stdout}{done.stderr}")
    report = json.loads(done.stdout)
    rounds = [(str(step.get("clients") or f"{step['rate']}/s"), one["decree"])
              for step in report.get("steps", []) for one in step["rounds"]]
    return rounds + [(f"{side} waiting", one[side]) for one in report.get("stuck", []) for side in ["without", "with"]]


def figures(rounds: list[Measured]) -> str:
    """The cells of a line."""
    def middle(group: str, name: str) -> float:
        return float(median([one[group][name] for one in rounds if group in one] or [0]))

    rates = [one["committed"] / one["seconds"] for one in rounds]
    aborted = sum(one["aborted"] for one in rounds)
    outcomes = aborted + sum(one["committed"] for one in rounds)
    return " | ".join([
        f"{median(rates):.0f} ({min(rates):.0f} to {max(rates):.0f})",
        f"{aborted / max(outcomes, 1):.2%}", f"{median(one.get('prepared_in_order', 0) for one in rounds):.2%}",
        f"{middle('latency_us', 'p50') / 1000:.2f}", f"{middle('latency_us', 'p99') / 1000:.2f}",
        f"{middle('cpu_us_per_tx', 'all'):.0f}", ", ".join(f"{middle('switches_per_tx', role):.1f}" for role in ROLES),
    ])


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binaries", nargs="+", help="each may be followed by flags of decree bench, in the same word")
    parser.add_argument("--flags", default="--ramp 1,64,1024", help="of decree bench, for all (default: %(default)s)")
    parser.add_argument("--rounds", type=int, default=5, help="default: %(default)s")
    parser.add_argument("--sync-ms", type=float, help="make each sync so much slower; needs strace")
    args = parser.parse_args()
    bench = slow_disk(args.sync_ms) if args.sync_ms else []
    bench += [shlex.split(args.binaries[-1])[0], "bench", "-o", "json", "--warmup", "1s", "--duration", "3s"]
    loads: dict[str, dict[str, list[Measured]]] = {}
    for turn in range(args.rounds):
        for binary in args.binaries[::-1 if turn % 2 else 1]:
            for load, one in measure([*bench, *shlex.split(args.flags), "--binary", *shlex.split(binary)]):
                loads.setdefault(load, {}).setdefault(binary, []).append(one)
    print("| load | binary | commits/s | aborted | in order | p50 ms | p99 ms | CPU µs/tx | switches |")
    print("|---|---|--:|--:|--:|--:|--:|--:|--:|")
    for load, binaries in loads.items():
        for binary, rounds in binaries.items():
            print(f"| {load} | {binary} | {figures(rounds)} |")


if __name__ == "__main__":
    main()
