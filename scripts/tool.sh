#!/usr/bin/env bash
# scripts/tool.sh PACKAGE VERSION: puts a Go program into .tools/NAME/bin: conda-forge's build
# where there is micromamba, else one compiled here, which takes minutes. Needs no root and
# changes nothing in the system.
set -euo pipefail
cd "$(dirname "$0")/.."

package=$1 version=$2 name=${1##*/}
to=$PWD/.tools/$name
if [[ ! -f $to/$version ]]; then
	rm -rf "$to"
	if ! command -v micromamba >/dev/null ||
		! micromamba create --yes --quiet --prefix "$to" --override-channels --channel conda-forge "$name=$version" >/dev/null; then
		rm -rf "$to"
		GOBIN=$to/bin GOFLAGS= go install "$package@v$version"
	fi
	touch "$to/$version"
fi
echo "$name: $version in .tools/$name"
