#!/usr/bin/env bash
# scripts/deb.sh BINARY [DIRECTORY] builds a Debian package of BINARY in DIRECTORY (default bin).
set -euo pipefail
program=$(realpath "$1")
to=$(realpath "${2:-$(dirname "$0")/../bin}")
cd "$(dirname "$0")/../deploy"

work=$(mktemp -d "${TMPDIR:-/tmp}/quern-deb.XXXXXX")
trap 'rm -rf "$work"' EXIT
chmod 755 "$work"
# The version is either a tag, such as v1.2.3, or a pseudo-version, such as
# v0.0.0-20260102030405-abcdef012345. Hyphens are replaced because dpkg would take the text after
# the last one for the Debian revision.
version=$("$program" version --json | sed -n 's/.*"version":"v\{0,1\}\([0-9][^"]*\)".*/\1/p' | tr - '~')
architecture=$(dpkg --print-architecture)

install -Dm755 "$program" "$work/usr/bin/quern"
install -Dm644 quern.service "$work/lib/systemd/system/quern.service"
install -Dm644 quern.yaml "$work/etc/quern/quern.yaml"
install -Dm644 alerts.yaml grafana.json haproxy.cfg nginx.conf -t "$work/usr/share/doc/quern"
install -d "$work/usr/lib/sysusers.d" "$work/DEBIAN"
echo 'u quern - "Quern" /var/lib/quern' >"$work/usr/lib/sysusers.d/quern.conf"
echo /etc/quern/quern.yaml >"$work/DEBIAN/conffiles"
sed "s/VERSION/${version:-0~devel}/; s/ARCHITECTURE/$architecture/" debian/control >"$work/DEBIAN/control"
install -m755 debian/postinst debian/prerm debian/postrm -t "$work/DEBIAN"
dpkg-deb --root-owner-group --build "$work" "$to" | sed "s/^dpkg-deb: building package/quern:/"
