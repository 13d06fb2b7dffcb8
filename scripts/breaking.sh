#!/usr/bin/env bash
# scripts/breaking.sh [REF] checks that the protocol, the Go API and generated code are compatible with
# every release. The releases are recorded in internal/test/compat, so the check needs no Git history.
# It also runs the last release's own tests.
# The tests of that package check the rest: commands, routes, the JavaScript module and stored data.
# If REF is given, the protocol is compared with that commit instead.
set -euo pipefail
shopt -s nullglob
cd -P "$(dirname "$0")/.."

make -s buf
PATH=$PWD/.tools/bin:$PATH
work=$(mktemp -d "${TMPDIR:-/tmp}/quern-breaking.XXXXXX")
trap 'rm -rf "$work"' EXIT
compat=internal/test/compat
releases=$PWD/$compat/testdata/releases
protocols=("$releases"/*/proto.binpb)
if [[ -n ${1:-} ]]; then
	git archive "$1" proto | tar -x -C "$work"
	protocols=("$work/proto")
fi
code=0

# Programs import the Go code generated from the public files, so its names must not change either.
# The ignored files are only for nodes.
names='{"version":"v2","breaking":{"use":["PACKAGE"],"ignore":["quern/store","quern/cluster","quern/v1/peer.proto","quern/v1/hold.proto"]}}'
for against in "${protocols[@]}"; do
	(cd proto && buf breaking --against "$against") || code=1
	(cd proto && buf breaking --against "$against" --config "$names") || code=1
done

GOFLAGS="$(go env GOFLAGS) -buildvcs=false"
export GOFLAGS

exceptions=$compat/testdata/api-exceptions.txt
go build -C tools -o "$PWD/.tools/bin/" ./apicheck
apicheck check $compat/promised.txt "$releases"/*/api.tar.gz | sort -u >"$work/changes"
sed '/^#/d; /^$/d' $exceptions | sort | diff -U0 --label $exceptions --label "incompatible changes" - "$work/changes" || code=1

# Generated code becomes a part of programs, so it may import only promised packages.
golden=$PWD/cmd/protoc-gen-quern/testdata
go list -f '{{join .Imports "\n"}}' ./internal/test/declared "$golden"/*/ |
	sed -n '\,/testdata/,d; \,/messages/,d; s,^github.com/quern-io/quern/,,p' | sort -u >"$work/imports"
if grep -vxFf $compat/promised.txt "$work/imports"; then
	echo "generated code imports the packages above, which $compat/promised.txt does not list"
	code=1
fi

if [[ ! -f $releases/go.mod ]]; then
	echo "$releases has no go.mod, so programs would download the recordings with Quern"
	code=1
fi

# overlay [FILE CONTENT]… prints an overlay in which each FILE is read from CONTENT. It also hides the
# go.mod of the recordings, so that their packages are a part of Quern's module.
overlay() {
	printf '{"Replace": {"%s": ""' "$releases/go.mod"
	(($# == 0)) || printf ', "%s": "%s"' "$@"
	printf '}}'
}

# The output of each release's protoc-gen-quern must still compile, beside that of protoc-gen-go. So must
# each package api. It uses every released name, including those in generated code and behind aliases,
# which apidiff does not see.
messages=()
for generated in "$releases"/*/generated/*/*_quern.pb.go; do
	file=${generated%_quern.pb.go}.pb.go
	messages+=("$file" "$golden/${file##*/generated/}")
done
overlay "${messages[@]}" >"$work/overlay.json"
go build -overlay="$work/overlay.json" "$releases"/*/api "$releases"/*/generated/* || code=1

# Each release's kinds must pass their tests with the file that the release has generated, and with the
# one that the current generator writes if that differs.
for declared in "$releases"/*/declared; do
	overlay >"$work/overlay.json"
	go test -vet=off -overlay="$work/overlay.json" "$declared" || code=1
	rm -rf "$work/declared"
	cp -R "$declared" "$work"
	go run ./cmd/quern-generate "$work/declared" || code=1
	if ! cmp -s "$declared/quern_gen.go" "$work/declared/quern_gen.go"; then
		overlay "$declared/quern_gen.go" "$work/declared/quern_gen.go" >"$work/overlay.json"
		go test -vet=off -overlay="$work/overlay.json" "$declared" || code=1
	fi
done

scripts/released-tests.sh || code=1
exit "$code"
