#!/usr/bin/env bash
# scripts/released.sh REF records a release in internal/test/compat. It builds the release from REF, a tag or a commit,
# and runs it to write sample data. It then replaces the interfaces of the previous release with those of this one.
# It needs Consul, a PostgreSQL server, psql, pg_dump and SeaweedFS.
set -euo pipefail
cd "$(dirname "$0")/.."

ref=${1:?usage: make released REF=TAG-OR-COMMIT}
compat=internal/test/compat
RELEASED_TREE=$(scripts/tree.sh "$ref" $compat/testdata/notes)
RELEASED_NAME=$(git rev-parse --short=8 "$ref^{commit}")
work=$(mktemp -d "${TMPDIR:-/tmp}/quern-released.XXXXXX")
export RELEASED_TREE RELEASED_NAME RELEASED_QUERN=$work/quern RELEASED_WRITER=$work/writer

# If the recording fails, the previous recordings are restored.
releases=$compat/testdata/releases
cp -R $releases "$work/previous"
finish() {
	if (($? != 0)); then
		rm -rf $releases
		mv "$work/previous" $releases
	fi
	rm -rf "$work"
}
trap finish EXIT
trap 'exit 1' INT TERM
rm -rf "${releases:?}/$RELEASED_NAME" $releases/last
mkdir "$releases/$RELEASED_NAME" $releases/last

go build -C "$RELEASED_TREE" -buildvcs=false -o "$RELEASED_QUERN" ./cmd/quern
go build -C "$RELEASED_TREE" -buildvcs=false -tags=shiftedclock -o "$RELEASED_WRITER" ./$compat/testdata/notes
.tools/bin/buf build "$RELEASED_TREE/proto" --exclude-source-info -o "$releases/$RELEASED_NAME/proto.binpb"
QUERN_REQUIRE_SERVICES=1 go test -vet=off -count=1 -timeout=30m -tags=system,released -run='^TestRecord[A-Z]' ./$compat

grep '^#' $compat/breaks.txt >"$work/breaks.txt"
cp "$work/breaks.txt" $compat
