package deploy

import (
	"os"
	"regexp"
	"strings"
	"testing"
)

// TestSettings checks that the manual documents every setting that the files in deploy use.
func TestSettings(t *testing.T) {
	t.Parallel()
	manual := read(t, "../../../../docs/reference/configuration.md")
	for file, setting := range map[string]*regexp.Regexp{
		"Containerfile":   regexp.MustCompile(`QUERN_\w+`),
		"kubernetes.yaml": regexp.MustCompile(`QUERN_\w+`),
		"quern.yaml":      regexp.MustCompile(`(?m)^#?([a-z-]+):`),
	} {
		found := setting.FindAllStringSubmatch(read(t, "../../../../deploy/"+file), -1)
		if len(found) == 0 {
			t.Errorf("%s sets nothing", file)
		}
		for _, name := range found {
			if last := name[len(name)-1]; !regexp.MustCompile("`(" + last + "`|--" + last + "[ `])").MatchString(manual) {
				t.Errorf("%s: there is no setting %s", file, last)
			}
		}
	}
	version := regexp.MustCompile(`(?m)^go (\d+\.\d+)`).FindStringSubmatch(read(t, "../../../../go.mod"))[1]
	if !strings.Contains(read(t, "../../../../deploy/Containerfile"), "golang:"+version+" ") {
		t.Errorf("Containerfile does not build with Go %s, as go.mod has it", version)
	}
}

func read(t *testing.T, path string) string {
	t.Helper()
	text, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}
