#!/usr/bin/env bash
# scripts/profile.sh records the CPU profile with which "make build" optimizes quern. Run it on an
# idle machine after a large change to the path of a write. An outdated profile only optimizes less.
set -euo pipefail
cd "$(dirname "$0")/.."

profiles=$(mktemp -d "${TMPDIR:-/tmp}/quern-profile.XXXXXX")
trap 'rm -rf "$profiles"' EXIT

export GOFLAGS="-trimpath ${GOFLAGS:-}"
export PGO=off QUERN_BENCH_PEERS_PROFILES=$profiles QUERN_BENCH_PEERS_ROUNDS=1
scripts/bench-peers.sh '^TestCompare(Redis|Map)$/^(adds-50x128|durable-adds-64|durable-adds-50x128|clients-50x128|puts-50x128)$'
# With -trimpath and a relative path of the binary, the profile names no directory of this machine.
go tool pprof -proto -symbolize=none -output=cmd/quern/node.pgo bin/quern "$profiles"/*-node.pprof
