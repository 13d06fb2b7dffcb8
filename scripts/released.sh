#!/usr/bin/env bash
# scripts/released.sh REF adds a release to the records in internal/test/compat. It builds the
# release from REF, a tag or a commit, and runs it to write the test data. It needs Consul, a
# PostgreSQL server, psql, pg_dump and SeaweedFS.
set -euo pipefail
cd "$(dirname "$0")/.."
# The recorded API has the names of source files, which must not depend on this clone.
GOFLAGS="$(go env GOFLAGS) -trimpath"
export GOFLAGS

ref=${1:?usage: make released REF=TAG-OR-COMMIT}
notes=internal/test/compat/testdata/notes
RELEASED_TREE=$(scripts/tree.sh "$ref" $notes)
RELEASED_NAME=$(git rev-parse --short=8 "$ref^{commit}")
[[ ! -d internal/test/compat/testdata/releases/${RELEASED_NAME:0:7} ]] || RELEASED_NAME=${RELEASED_NAME:0:7}
if git show-ref --verify --quiet "refs/tags/$ref"; then
	RELEASED_NAME=${ref//[^a-zA-Z0-9.]/-}
fi
work=$(mktemp -d "${TMPDIR:-/tmp}/quern-released.XXXXXX")
export RELEASED_TREE RELEASED_NAME RELEASED_QUERN=$work/quern RELEASED_WRITER=$work/writer RELEASED_WORKS=$work/works RELEASED_POTTERY=$work/pottery RELEASED_WEAVERY=$work/weavery

# If the recording fails, the previous recording of the same release is restored.
recording=$PWD/internal/test/compat/testdata/releases/$RELEASED_NAME
finish() {
	if (($? != 0)); then
		rm -rf "$recording"
		[[ ! -e $work/previous ]] || mv "$work/previous" "$recording"
	fi
	rm -rf "$work"
}
[[ ! -e $recording ]] || mv "$recording" "$work/previous"
trap finish EXIT
trap 'exit 1' INT TERM

writer=$notes/latest
[[ -f $RELEASED_TREE/grains/index.go ]] || writer=$notes/full # the third release has no indexes or transactions
[[ -f $RELEASED_TREE/grains/task.go ]] || writer=$notes # the second release has no collections or tasks
[[ -d $RELEASED_TREE/serve ]] || writer=cmd/quern # the first release has no user kinds
go build -C "$RELEASED_TREE" -buildvcs=false -o "$RELEASED_QUERN" ./cmd/quern
go build -C "$RELEASED_TREE" -buildvcs=false -tags=shiftedclock -o "$RELEASED_WRITER" "./$writer"

mkdir -p "$recording"
if [[ -d $RELEASED_TREE/workflow ]]; then # the fourth release has no workflows and no generator of kinds
	go build -C "$RELEASED_TREE" -buildvcs=false -tags=shiftedclock -o "$RELEASED_WORKS" "./$notes/works"
	cp -R "$RELEASED_TREE/internal/test/declared" "$recording"
	go run -C "$RELEASED_TREE" ./cmd/quern-generate -check "$recording/declared"
fi
if [[ -f $RELEASED_TREE/workflow/taken.go ]]; then # the fifth release has no options of jobs
	go build -C "$RELEASED_TREE" -buildvcs=false -tags=shiftedclock -o "$RELEASED_POTTERY" "./$notes/pottery"
fi
if [[ -f $RELEASED_TREE/docs/reference/strict.md ]]; then # the sixth release has no strict nodes
	go build -C "$RELEASED_TREE" -buildvcs=false -tags=shiftedclock -o "$RELEASED_WEAVERY" "./$notes/weavery"
fi
.tools/bin/buf build "$RELEASED_TREE/proto" --exclude-source-info -o "$recording/proto.binpb"

while read -r package; do
	# The first release has a package grains, but only for the engine.
	[[ $package != grains* || -d $RELEASED_TREE/serve ]] || continue
	[[ ! -d $RELEASED_TREE/$package ]] || echo "$package"
done <internal/test/compat/promised.txt >"$work/packages"
go build -C tools -buildvcs=false -o "$work/apicheck" ./apicheck
(cd "$RELEASED_TREE" && "$work/apicheck" record "$work/packages" "$recording/api.tar.gz")

RELEASED_PACKAGES=$(<"$work/packages") QUERN_REQUIRE_SERVICES=1 \
	go test -vet=off -count=1 -tags=system,invariants,released -run='^TestRecord[A-Z]' ./internal/test/compat

# The new API replaces each earlier one whose declarations all compile against this release. A declaration that
# disappears later is then missing from the new API too. Any other API stays, and "make breaking" keeps checking it.
for api in "${recording%/*}"/*/api; do
	[[ $api != "$recording/api" ]] || continue
	if go build -C "$RELEASED_TREE" -buildvcs=false "$api/api.go"; then
		rm -r "$api" "$api.tar.gz"
	else
		echo "$api stays, because $ref lacks the declarations above"
	fi
done
