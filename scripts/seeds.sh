#!/usr/bin/env bash
# scripts/seeds.sh GO-TEST-ARGUMENTS… runs the fixed seeds with the overlay. These are the tests that call
# replay.SkipIfLeftToOverlay, and those that check that seeds repeat.
set -euo pipefail
cd "$(dirname "$0")/.."

seeds='Simulation|Standalone|FixedSeeds|Programs|RandomWorkflows'
repeats='(Seeds|Programs|RandomWorkflows)Repeat|ChanceRepeats'
exec scripts/replay.sh -run="^Test($seeds|$repeats)\$" \
	./internal/test/sim ./internal/test/programs ./workflow ./internal/test/rig/replay "$@"
