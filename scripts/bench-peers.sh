#!/usr/bin/env bash
# scripts/bench-peers.sh [PATTERN] benchmarks Quern against its peers. It writes two files to
# bench/results/: the raw output with a description of the machine, and a copy of
# docs/reference/benchmarks.md with the figures of this run. PATTERN selects tests and rows, like the flag
# -run of go test. CONTRIBUTING.md describes the variables that change a run.
set -euo pipefail
cd "$(dirname "$0")/.."
mkdir -p bench/results
out=bench/results/peers-$(date -u +%Y%m%dT%H%M%SZ).txt
page=bench/results/benchmarks.md
machine="$(nproc) × $(sed -nE 's/^model name[[:space:]]*: //p' /proc/cpuinfo | head -1), $(uname -sr), $(go env GOVERSION)"
rounds="${QUERN_BENCH_PEERS_ROUNDS:-5} rounds of ${QUERN_BENCH_PEERS_ROUND:-1s}"

if [[ -n ${1:-} ]]; then
	cp docs/reference/benchmarks.md "$page"
else
	# After a full run, a table that could not be measured stays empty instead of showing old figures.
	sed '/^<!-- measured: /,/^<!-- end -->/{//!d}' docs/reference/benchmarks.md |
		sed "/^<!-- measured: machine -->/a $machine; $rounds." >"$page"
fi

if [[ -z ${QUERN_TEST_BINARY:-} ]]; then
	make --no-print-directory build
	export QUERN_TEST_BINARY=$PWD/bin/quern
fi

# The peers run in a network namespace that has only loopback, because Restate looks for updates at every
# start. If the system allows no such namespace, the comparison with Restate is left out.
isolate=(unshare --net)
((EUID == 0)) || isolate+=(--map-current-user --keep-caps)
isolate+=(sh -c 'ip link set lo up && exec "$@"' sh)
"${isolate[@]}" true 2>/dev/null || isolate=()
go mod download # while there is a network

export QUERN_BENCH_PEERS=1 QUERN_BENCH_PEERS_PAGE=$PWD/$page
{
	echo "date: $(date -u +%Y-%m-%dT%H:%M:%SZ)"
	echo "commit: $(git describe --always --dirty 2>/dev/null || echo unknown)"
	echo "machine: $machine; $rounds"
	echo "load before: $(cut -d' ' -f1-3 /proc/loadavg)"
	"${isolate[@]}" go test -tags=long -count=1 -v -timeout=40m -run="${1:-^TestCompare}" ./bench/peers 2>&1
	echo "load after: $(cut -d' ' -f1-3 /proc/loadavg)"
} | tee "$out"
echo "bench-peers: raw output is in $out; to publish the figures, copy $page to docs/reference/"
