#!/usr/bin/env bash
# scripts/tool.sh PACKAGE VERSION installs a Go program into .tools/NAME/bin. It uses conda-forge's
# build if micromamba is available. Otherwise it builds the program from source, which takes minutes.
# It does not need root and does not change the system.
set -euo pipefail
cd "$(dirname "$0")/.."

package=$1 version=$2 name=${1##*/}
to=$PWD/.tools/$name
if [[ ! -f $to/$version ]]; then
	rm -rf "$to"
	if ! command -v micromamba >/dev/null ||
		! micromamba create --yes --quiet --prefix "$to" --override-channels --channel conda-forge "$name=$version" >/dev/null; then
		rm -rf "$to"
		GOBIN=$to/bin go install "$package@v$version"
	fi
	touch "$to/$version"
fi
echo "$name: $version in .tools/$name"
