package deploy

import (
	"flag"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"go.yaml.in/yaml/v3"
)

// TestUnitRestartsAfterAPanic checks that systemd always restarts a node that exits with status 2,
// which is the status of a Go panic.
func TestUnitRestartsAfterAPanic(t *testing.T) {
	t.Parallel()
	unit := read(t, "../../../../deploy/quern.service")
	if line := regexp.MustCompile(`(?m)^(RestartPrevent|Success)ExitStatus=.*`).FindString(unit); line != "" {
		t.Errorf("%s keeps a crashed node down", line)
	}
	for _, line := range []string{"Restart=on-failure", "StartLimitIntervalSec=0"} {
		if !strings.Contains(unit, "\n"+line+"\n") {
			t.Errorf("the unit lacks %s", line)
		}
	}
}

func TestUnitWaitsForTheClock(t *testing.T) {
	t.Parallel()
	if !regexp.MustCompile(`(?m)^After=.*\btime-sync\.target\b`).MatchString(read(t, "../../../../deploy/quern.service")) {
		t.Error("the unit does not wait for time-sync.target")
	}
}

// TestStatefulSet checks the settings that a cluster needs for its first start and for rolling
// updates. The settings must allow for the fact that no node is ready until a majority is running.
func TestStatefulSet(t *testing.T) {
	t.Parallel()
	var set struct {
		Kind string
		Spec struct {
			Policy   string `yaml:"podManagementPolicy"`
			MinReady int    `yaml:"minReadySeconds"`
			Template struct {
				Spec struct{ Containers []container }
			}
		}
	}
	for documents := yaml.NewDecoder(strings.NewReader(read(t, "../../../../deploy/kubernetes.yaml"))); set.Kind != "StatefulSet"; {
		if err := documents.Decode(&set); err != nil {
			t.Fatal(err)
		}
	}
	if set.Spec.Policy != "Parallel" {
		t.Errorf("with the policy %q the first pod waits for a majority that is never started", set.Spec.Policy)
	}
	if set.Spec.MinReady == 0 {
		t.Error("without minReadySeconds the next pod stops before the last one has its shards")
	}
	c := set.Spec.Template.Spec.Containers[0]
	if c.Liveness != nil || c.Startup != nil {
		t.Error("a liveness or startup probe kills nodes that wait for their peers")
	}
	if _, tag, _ := strings.Cut(c.Image, ":"); tag == "" || tag == "latest" || c.Pull != "IfNotPresent" {
		t.Errorf("the image %s with the policy %q is not taken from the machine", c.Image, c.Pull)
	}
	for _, want := range []variable{{"QUERN_LISTEN", ":7411"}, {"QUERN_HTTP", ":7412"}} {
		if !slices.Contains(c.Env, want) {
			t.Errorf("without %v, the image of a new project listens only on loopback", want)
		}
	}
}

type (
	container struct {
		Image    string
		Pull     string `yaml:"imagePullPolicy"`
		Liveness any    `yaml:"livenessProbe"`
		Startup  any    `yaml:"startupProbe"`
		Env      []variable
	}
	variable struct{ Name, Value string }
)

var write = flag.Bool("write", false, "update deploy/kubernetes.yaml")

// TestOneManifest checks that deploy/kubernetes.yaml is the manifest of "quern new" with Quern's own image.
func TestOneManifest(t *testing.T) {
	const source, path = "internal/command/starter/kubernetes.yaml", "../../../../deploy/kubernetes.yaml"
	want := strings.Replace(read(t, "../../../../"+source), "image: app:1", "image: quern:local", 1)
	if *write {
		if err := os.WriteFile(path, []byte(want), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	if read(t, path) != want {
		t.Errorf("deploy/kubernetes.yaml is out of date: change only %s, and run make docs", source)
	}
}

// TestImageContext checks that the image's build context excludes everything that git ignores.
func TestImageContext(t *testing.T) {
	t.Parallel()
	ignored := strings.Fields(read(t, "../../../../.dockerignore"))
	for pattern := range strings.Lines(read(t, "../../../../.gitignore")) {
		pattern = strings.TrimSpace(pattern)
		if pattern == "" || pattern[0] == '#' {
			continue
		}
		if pattern[0] != '/' {
			pattern = "**/" + pattern
		}
		if pattern = strings.Trim(pattern, "/"); !slices.Contains(ignored, pattern) {
			t.Errorf(".dockerignore lacks %s", pattern)
		}
	}
}
