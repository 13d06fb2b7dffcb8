#!/usr/bin/env bash
# scripts/instructions.sh [WRITE...] counts the instructions that the runtime needs for one write; see
# TestInstructions in package actors. It needs valgrind. With KEYS=1, a batch enters one shard instead of
# about a hundred. To see the count of each function, run
#   cg_annotate --diff .tools/instructions/{none,struct}.out
set -euo pipefail
cd "$(dirname "$0")/.."
(($#)) || set -- add put struct proto embedded
writes=${WRITES:-128000}
keys=${KEYS:-1024}
dir=.tools/instructions
mkdir -p $dir
go test -c -vet=off -o $dir/actors.test ./actors

count() {
	# Valgrind cannot follow the signals with which Go preempts goroutines.
	GOMAXPROCS=1 GOGC=off GODEBUG=asyncpreemptoff=1 valgrind -q --tool=cachegrind --cache-sim=no --cachegrind-out-file="$dir/$1.out" \
		$dir/actors.test -test.run='^TestInstructions$' -write="$1" -writes="$2" -write-keys="$keys" &>$dir/log ||
		{ cat $dir/log >&2 && exit 1; }
	awk '/^summary:/ { print $2 }' "$dir/$1.out"
}

setup=$(count none 0)
for name; do
	total=$(count "$name" "$writes")
	printf '%-10s %5d instructions\n' "$name" $(((total - setup) / writes))
done
