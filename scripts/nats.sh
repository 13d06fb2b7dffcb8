#!/usr/bin/env bash
# scripts/nats.sh builds the NATS server from its Go module into .tools/nats-server, for the test of examples/ingest.
set -uo pipefail
. "$(dirname "$0")/debian.sh"

version=v2.15.3
to=$PWD/.tools/nats-server/bin
if [[ $("$to/nats-server" --version 2>/dev/null) != *" $version" ]]; then
	GOBIN=$to go install "github.com/nats-io/nats-server/v2@$version" || unavailable nats "cannot download or build it"
fi
echo "nats: $version in .tools/nats-server"
