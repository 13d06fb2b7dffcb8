#!/usr/bin/env bash
# scripts/ratchet.sh [PATTERN] compares the instructions of a node with those of the last release, for each
# way to call that matches the pattern; see internal/test/ratchet. It needs valgrind and the Git history.
set -euo pipefail
cd "$(dirname "$0")/.."

if [[ $(go env GOOS)/$(go env GOARCH) != linux/amd64 ]] || ! command -v valgrind >/dev/null; then
	echo "the ratchet needs valgrind on linux/amd64; on Debian, run apt install valgrind" >&2
	exit 1
fi

release=$(<internal/test/compat/testdata/releases/last/release)
program=internal/test/ratchet
bin=$PWD/bin/test
tree=$(scripts/tree.sh "$release" $program)
go build -C "$tree" -buildvcs=false -o "$bin/ratchet-$release" ./$program
go build -buildvcs=false -o "$bin/ratchet" ./$program
exec "$bin/ratchet" -release "$bin/ratchet-$release" -only "${1:-}"
