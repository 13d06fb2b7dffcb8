#!/usr/bin/env bash
# scripts/progress.sh LABEL GO-COMMAND… prints the label and runs a go command. The go command is silent
# for minutes if its cache is empty, so every 20 seconds the script says what the command is working on.
set -uo pipefail

label=$1
shift

# working prints the packages that the command is compiling, and the programs that it is linking or running.
working() {
	ps -A -ww -o ppid= -o args= 2>/dev/null | awk -v parent=$$ '
		function after(flag,  i) { for (i = 3; i < NF; i++) if ($i == flag) return $(i + 1) }
		function say(verb, name) { sub(".*/", "", name); printf "%s %s %s", (said++ ? "," : ":"), verb, name }
		$1 != parent { next }
		$2 ~ /\/compile$/ { say("compiling", after("-p")) }
		$2 ~ /\/link$/ { say("linking", after("-o")) }
		$2 ~ /\.test$/ { say("running", $2) }'
}

# report ends with the command, which takes over the ID of this process.
report() {
	local next=20
	while kill -0 $$ 2>/dev/null; do
		if ((SECONDS >= next)); then
			echo "    after $SECONDS s$(working)"
			next=$((SECONDS + 20))
		fi
		sleep 0.5
	done
}

echo "$label" >&2
report >&2 &
exec "$@"
