#!/usr/bin/env bash
# scripts/instructions.sh [WRITE...] counts the instructions that the runtime needs for one write; see
# TestInstructions in package actors. It needs valgrind. With KEYS=1, a batch enters one shard instead of
# about a hundred. To see the count of each function, run
#   cg_annotate --diff .tools/instructions/{none,struct}.out
# The arguments step, long-step, job and lease count those of package workflow instead, whose baseline is idle.out.
set -euo pipefail
cd "$(dirname "$0")/.."
(($#)) || set -- add put struct proto embedded
writes=${WRITES:-128000}
keys=${KEYS:-1024}
works=1920
dir=.tools/instructions
mkdir -p $dir

# count NAME PACKAGE FLAG... prints the instructions of the package's TestInstructions.
count() {
	go test -c -vet=off -o "$dir/$2.test" "./$2" || exit
	# Valgrind cannot follow the signals with which Go preempts goroutines.
	GOMAXPROCS=1 GOGC=off GODEBUG=asyncpreemptoff=1 valgrind -q --tool=cachegrind --cache-sim=no --cachegrind-out-file="$dir/$1.out" \
		"$dir/$2.test" -test.run='^TestInstructions$' "${@:3}" &>$dir/log ||
		{ cat $dir/log >&2 && exit 1; }
	awk '/^summary:/ { print $2 }' "$dir/$1.out"
}

for name; do
	case $name in
	step | long-step | job | lease)
		idle=${idle:-$(count idle workflow -work=job)}
		total=$(count "$name" workflow -work="$name" -works="$works")
		each=$(((total - idle) / works))
		;;
	*)
		setup=${setup:-$(count none actors -write=none -writes=0 -write-keys="$keys")}
		total=$(count "$name" actors -write="$name" -writes="$writes" -write-keys="$keys")
		each=$(((total - setup) / writes))
		;;
	esac
	printf '%-10s %5d instructions\n' "$name" "$each"
done
