#!/usr/bin/env bash
# scripts/alternatives.sh provides workerd, Restate and DBOS for the benchmarks, in .tools/alternatives. It
# unpacks the npm packages that hold their binaries, and builds the programs that run on Restate and DBOS.
set -uo pipefail
. "$(dirname "$0")/debian.sh"

to=$PWD/.tools/alternatives
[[ $(uname -sm) == "Linux x86_64" ]] || unavailable alternatives "only Linux on x86-64 is supported"
mkdir -p "$to/usr/bin"

# fetch PROGRAM PACKAGE@VERSION unpacks one binary. No script of the package runs.
fetch() {
	local stamp=$to/${2##*/} archive
	[[ -e $stamp ]] && return
	archive=$(cd "$to" && npm pack --silent --ignore-scripts "$2") &&
		tar -xzf "$to/$archive" -C "$to/usr/bin" --strip-components=2 "package/bin/$1" &&
		chmod +x "$to/usr/bin/$1" && rm "$to/$archive" && touch "$stamp" ||
		unavailable alternatives "npm is missing, or cannot fetch $2"
}

fetch workerd @cloudflare/workerd-linux-64@1.20261211.1
fetch restate-server @restatedev/restate-server-linux-x64@1.8.1
go build -C bench/peers/testdata/restate -o "$to/usr/bin/restatebank" || unavailable alternatives "cannot build the bank for Restate"
go build -C bench/peers/testdata/dbos -o "$to/usr/bin/dbossteps" || unavailable alternatives "cannot build the workflow for DBOS"
echo "alternatives: in .tools/alternatives"
