#!/usr/bin/env bash
# scripts/profile.sh records the CPU profile with which "make build" optimizes quern. Run it on an
# idle machine after a large change to the path of a write. An outdated profile only optimizes less.
set -euo pipefail
cd "$(dirname "$0")/.."

scratch=$(mktemp -d "${TMPDIR:-/tmp}/quern-profile.XXXXXX")
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$scratch"' EXIT

# record STORE BENCH_FLAG… profiles a new node under a load.
record() {
	local dir node addr
	dir=$(mktemp -d "$scratch/XXXXXX")
	bin/quern serve --store "$1" --data "$dir/data" --listen 127.0.0.1:0 --http 127.0.0.1:0 &
	node=$!
	until [[ -s $dir/data/node.json ]]; do
		kill -0 "$node"
		sleep 0.1
	done
	addr=$(sed -nE 's/.*"grpc"[[:space:]]*:[[:space:]]*"([^"]+)".*/\1/p' "$dir/data/node.json")
	bin/quern debug --addr "$addr" --profile 5s "$dir/debug.zip" &
	bin/quern bench run --target "$addr" --keys 1000 --warmup 1s --duration 4s "${@:2}"
	wait $!
	unzip -p "$dir/debug.zip" '*cpu.pprof' >"$dir.pprof"
	kill "$node"
	wait "$node"
}

pipelined=(--concurrency 50 --pipeline 128)
record memory --workload counter-add "${pipelined[@]}" --connections 50
record memory --workload counter-add "${pipelined[@]}" --clients 50
record memory --workload map-put "${pipelined[@]}" --connections 50
record embedded --workload counter-add "${pipelined[@]}" --connections 50
record embedded --workload counter-add --concurrency 64
# With -trimpath and a relative path of the binary, the profile names no directory of this machine.
go tool pprof -proto -symbolize=none -output=cmd/quern/node.pgo bin/quern "$scratch"/*.pprof
