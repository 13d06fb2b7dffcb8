#!/usr/bin/env bash
# scripts/apidiff.sh record TREE RECORDING saves the Go API of a source tree in a release's recording.
# scripts/apidiff.sh check RECORDING… prints the incompatible changes since each release, and fails if
# there is one that api-exceptions.txt does not list.
set -euo pipefail
cd "$(dirname "$0")/.."

packages=(. client failure grains grains/grainstest handles keyspace serve workflow)
exceptions=internal/test/compat/testdata/api-exceptions.txt
work=$(mktemp -d "${TMPDIR:-/tmp}/quern-apidiff.XXXXXX")
trap 'rm -rf "$work"' EXIT
go build -modfile=tools/go.mod -o "$work/apidiff" golang.org/x/exp/cmd/apidiff

# describe TREE writes one file for each package of the tree into $work/api.
describe() (
	mkdir "$work/api"
	cd "$1"
	for package in "${packages[@]}"; do
		name=${package##*/}
		[[ ! -d $package ]] || "$work/apidiff" -w "$work/api/${name/./quern}" "./$package"
	done
)

case ${1:-} in
record)
	describe "$2"
	# The first release has a package grains, but only for the engine.
	[[ -d $2/serve ]] || rm -f "$work/api/grains"*
	tar -czf "$3/api.tar.gz" -C "$work/api" .
	;;
check)
	describe .
	for recording in "${@:2}"; do
		release=${recording##*/}
		mkdir "$work/$release"
		tar -xzf "$recording/api.tar.gz" -C "$work/$release"
		for old in "$work/$release"/*; do
			"$work/apidiff" -incompatible "$old" "$work/api/${old##*/}" | sed "s/^- /${old##*/}: /"
		done
	done | sort -u >"$work/changes"
	sed '/^#/d; /^$/d' "$exceptions" | sort >"$work/allowed"
	diff -U0 --label "$exceptions" --label "incompatible changes" "$work/allowed" "$work/changes"
	;;
*)
	echo "usage: scripts/apidiff.sh record TREE RECORDING | check RECORDING…" >&2
	exit 2
	;;
esac
