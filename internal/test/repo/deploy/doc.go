// Package deploy tests the files in the deploy directory. A real Prometheus checks that the
// queries in alerts.yaml and grafana.json match the metrics that nodes export, and that each alert
// fires when its condition occurs. The Debian package is built and installed in a temporary
// directory, where the package's systemd unit is verified.
package deploy
