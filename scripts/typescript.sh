#!/usr/bin/env bash
# scripts/typescript.sh provides the tools for the tests of the OpenAPI document and the JavaScript
# module. It installs Node.js from conda-forge into .tools/node. If micromamba is missing, the Node.js
# on PATH is used instead. It then installs the npm packages that package-lock.json pins into
# .tools/typescript.
set -uo pipefail
. "$(dirname "$0")/debian.sh"

version=22.22.3
project=internal/test/long/testdata/typescript

PATH=$PWD/.tools/node/bin:$PATH
if [[ $(node --version 2>/dev/null) != "v$version" ]] && command -v micromamba >/dev/null; then
	rm -rf .tools/node
	micromamba create --yes --quiet --prefix "$PWD/.tools/node" --channel conda-forge "nodejs=$version" >/dev/null ||
		unavailable typescript "micromamba cannot install Node.js $version"
	hash -r
fi
command -v node >/dev/null || unavailable typescript "neither micromamba nor Node.js is installed"

if ! cmp -s "$project/package-lock.json" .tools/typescript/installed.json; then
	rm -rf .tools/typescript
	mkdir -p .tools/typescript
	cp "$project"/package{,-lock}.json .tools/typescript
	(cd .tools/typescript && npm ci --silent --ignore-scripts --no-audit --no-fund && cp package-lock.json installed.json) ||
		unavailable typescript "npm is missing or the download failed"
fi
echo "typescript: in .tools/typescript, with Node.js $(node --version)"
