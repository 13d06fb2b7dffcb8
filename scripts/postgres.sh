#!/usr/bin/env bash
# scripts/postgres.sh provides a PostgreSQL server for the tests. It looks for initdb on PATH and in
# /usr/lib/postgresql/*/bin, and otherwise unpacks Debian's packages into .tools/postgresql.
set -uo pipefail
. "$(dirname "$0")/debian.sh"

[[ $(uname -s) == Linux ]] || unavailable postgresql "the tests can start private servers only on Linux"

version=15
unpacked=$PWD/.tools/postgresql/usr/lib/postgresql/$version/bin

# found BIN prints the version of the server in the directory BIN, or fails if it does not run.
found() {
	local libraries= version
	[[ $1 == "$unpacked" ]] && libraries=$(libraries .tools/postgresql)
	[[ -x $1/initdb && -x $1/postgres ]] && version=$(LD_LIBRARY_PATH=$libraries "$1/postgres" --version 2>/dev/null) &&
		LD_LIBRARY_PATH=$libraries "$1/initdb" --version >/dev/null 2>&1 && echo "postgresql: $version in ${1#"$PWD/"}"
}

# If QUERN_POSTGRES_FETCH is set, installed servers are ignored.
if [[ -z ${QUERN_POSTGRES_FETCH:-} ]]; then
	for bin in "$(dirname "$(readlink -f "$(command -v initdb)" 2>/dev/null)" 2>/dev/null)" /usr/lib/postgresql/*/bin; do
		found "$bin" && exit
	done
fi
found "$unpacked" && exit
unpack postgresql "postgresql-$version"
found "$unpacked" || unavailable postgresql "the unpacked binary does not run: $("$unpacked/postgres" --version 2>&1)"
