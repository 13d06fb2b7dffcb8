#!/usr/bin/env bash
# scripts/run.sh QUERN [BENCH FLAGS…] starts one node with the embedded store, in a temporary
# directory and on free ports, and runs "quern bench run" against it. It exits with the benchmark's
# status, after stopping the node and removing the directory.
set -euo pipefail

quern=$1
shift

dir=$(mktemp -d "${TMPDIR:-/tmp}/quern-run.XXXXXX")
node=
bench=

# stop PID sends SIGTERM to a child and waits for it to exit. After 30 s it sends SIGKILL.
stop() {
	local pid=$1 i
	kill -TERM "$pid" 2>/dev/null || true
	for ((i = 0; i < 300; i++)); do
		kill -0 "$pid" 2>/dev/null || break
		sleep 0.1
	done
	kill -KILL "$pid" 2>/dev/null || true
	wait "$pid" 2>/dev/null || true
}

cleanup() {
	local code=$?
	trap '' HUP INT TERM
	trap - EXIT
	[[ -z $bench ]] || stop "$bench"
	[[ -z $node ]] || stop "$node"
	rm -rf "$dir"
	exit "$code"
}
trap cleanup EXIT
trap 'exit 129' HUP
trap 'exit 130' INT
trap 'exit 143' TERM

# If setpriv is available, the node stops even if this script is killed. The default is not empty,
# because bash 3.2 takes an empty array for an unset variable.
tie=(env)
if command -v setpriv >/dev/null && setpriv --pdeathsig TERM true 2>/dev/null; then
	tie=(setpriv --pdeathsig TERM)
fi

# In its own process group, the node outlasts Ctrl-C, so that the benchmark can still verify its writes.
set -m
"${tie[@]}" "$quern" serve --store embedded --data "$dir/data" \
	--listen 127.0.0.1:0 --http 127.0.0.1:0 >"$dir/log" 2>&1 &
node=$!
set +m

for ((i = 0; ; i++)); do
	[[ -s $dir/data/node.json ]] && break
	if ! kill -0 "$node" 2>/dev/null || ((i == 600)); then
		echo "run: the node did not start:" >&2
		cat "$dir/log" >&2
		exit 1
	fi
	sleep 0.05
done
addr=$(sed -nE 's/.*"grpc"[[:space:]]*:[[:space:]]*"([^"]+)".*/\1/p' "$dir/data/node.json")
echo "run: node at $addr, embedded store in $dir/data" >&2

# The benchmark runs in the background because bash delays traps during a foreground command.
"$quern" bench run --target "$addr" "$@" &
bench=$!
code=0
wait "$bench" || code=$?
bench=

stop "$node"
node=
if ((code != 0)); then
	echo "run: the benchmark exited with status $code; last lines of the node's log:" >&2
	tail -n 20 "$dir/log" >&2
fi
exit "$code"
