#!/usr/bin/env bash
# scripts/chromium.sh provides a browser for the console tests. If chromium is not on PATH, it
# unpacks Debian's headless build into .tools/chromium. It also fetches axe-core, an accessibility
# checker, from npm.
set -uo pipefail
. "$(dirname "$0")/debian.sh"

root=$PWD/.tools/chromium
if ! command -v chromium >/dev/null && [[ ! -x $root/usr/bin/chromium ]]; then
	unpack chromium chromium-headless-shell fonts-dejavu-core fonts-inter
	cat >"$root/fonts.conf" <<-END
		<fontconfig><dir>$root/usr/share/fonts</dir><cachedir>$root/cache</cachedir>
		<match><edit name="family" mode="append_last"><string>DejaVu Sans</string></edit></match></fontconfig>
	END
	cat >"$root/usr/bin/chromium" <<-END
		#!/bin/sh
		export LD_LIBRARY_PATH="$(libraries "$root")$(echo "$root"/usr/lib/*/pulseaudio)" FONTCONFIG_FILE="$root/fonts.conf"
		exec "$root/usr/lib/chromium/chromium-headless-shell" "\$@"
	END
	chmod +x "$root/usr/bin/chromium"
fi
if [[ ! -f .tools/axe/axe.min.js ]]; then
	mkdir -p .tools/axe
	(cd .tools/axe && archive=$(npm pack --silent axe-core@4.10.3) && tar -xzf "$archive" --strip-components=1 package/axe.min.js) ||
		unavailable axe-core "npm is missing or the download failed"
fi
echo "chromium: $(command -v chromium || echo in .tools/chromium)"
