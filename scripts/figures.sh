#!/usr/bin/env bash
# scripts/figures.sh PATTERN [FLAG…] measures the parts of the published figures that match the pattern, which may be
# empty. It writes them into README.md, docs/reference/benchmarks.md and docs/speed.svg. "make figures" runs it, and
# CONTRIBUTING.md describes the flags.
set -euo pipefail
cd "$(dirname "$0")/.."

refuse() {
	echo "figures: $1" >&2
	exit 1
}

changed=$(git status --porcelain -- ':!*.md' ':!docs')
[[ -z $changed || $* == *-rehearse=[1-9]* ]] || refuse "the figures must describe a commit, but these files have changed:"$'\n'"$changed"
commit=$(git rev-parse --short=8 HEAD)

scratch=$(mktemp -d "${TMPDIR:-/tmp}/quern-figures.XXXXXX")
trap 'rm -rf "$scratch"' EXIT
chmod 755 "$scratch" # PostgreSQL may run as another user
[[ $(stat -f -c %T "$scratch") != tmpfs ]] || refuse "$(dirname "$scratch") is in memory; set TMPDIR to a directory on a disk"

go test -c -vet=off -tags=long -o bin/test/peers ./bench/peers

# The servers run with their defaults, and in a network namespace that has only loopback, because Restate looks for
# updates at every start.
unset GOGC GOMEMLIMIT GOMAXPROCS "${!QUERN_@}"
isolate=(unshare --net)
((EUID == 0)) || isolate+=(--map-current-user --keep-caps)
cd bench/peers
TMPDIR=$scratch "${isolate[@]}" sh -c 'ip link set lo up && exec "$@"' sh \
	../../bin/test/peers -test.v -test.timeout=2h -test.run="^TestFigures$/(${1:-})" -commit="$commit" "${@:2}"
