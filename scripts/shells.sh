#!/usr/bin/env bash
# scripts/shells.sh provides zsh, fish and bash-completion for the test of shell completion. It
# unpacks Debian's packages into .tools/shells.
set -uo pipefail
. "$(dirname "$0")/debian.sh"

[[ -x .tools/shells/usr/bin/fish ]] || unpack shells bash-completion zsh zsh-common fish fish-common
echo "shells: in .tools/shells"
