package node

import (
	"log/slog"
	"slices"
	"strings"
	"testing"
	"time"
)

func TestSettingsAreNamedLikeFlags(t *testing.T) {
	t.Parallel()
	c := Config{DataDir: "d", Placement: PlacementLeader, HTTP: ":1", TaskGrace: time.Minute, MinFreeBytes: -1, AllowOrigins: []string{"a", "b"}}
	lines := strings.Split(c.settings(), "\n")
	for _, want := range []string{"data d", "placement leader", "http :1", "task-grace 1m0s", "min-free-bytes -1", "allow-origin [a b]", "tls false", "access false"} {
		if !slices.Contains(lines, want) {
			t.Errorf("the settings lack %q: %q", want, lines)
		}
	}
}

func TestSettingsOmitSecretsAndObjects(t *testing.T) {
	t.Parallel()
	c := Config{
		Store: "postgres://ann:private@db/quern", Consul: "https://ann:private@consul", BackupDir: "s3://private:private@bucket",
		Access: "private.yaml", TLSCert: "private.crt", TLSKey: "private.key", TLSCA: "private.ca",
		Logger: slog.New(slog.DiscardHandler),
	}
	got := c.settings()
	for _, unwanted := range []string{"private", "logger", "kinds", "interceptors", "tracer"} {
		if strings.Contains(got, unwanted) {
			t.Errorf("the settings contain %q:\n%s", unwanted, got)
		}
	}
}
