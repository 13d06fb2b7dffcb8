package serving

import (
	"strings"
	"testing"
)

func TestCompletion(t *testing.T) {
	clearEnv(t)
	for line, want := range map[string]struct {
		code int
		says string
	}{
		"completion bash":          {0, "complete -o default -F __start_program program"},
		"completion zsh":           {0, "#compdef program"},
		"completion fish":          {0, "complete -c program"},
		"completion tcsh":          {exitUsage, `shell "tcsh" must be bash, zsh or fish`},
		"completion":               {exitUsage, "must be bash, zsh or fish"},
		"__complete --secure --sh": {0, "--shards\tNumber of shards to create in a new store\n:4\n"},
		"__complete --store r":     {0, "replicated\n:4\n"},
		"--help":                   {0, "program completion SHELL"},
	} {
		f := newFake()
		if got := f.try(t, strings.Fields(line)...); got.code != want.code || !strings.Contains(got.stdout+got.stderr, want.says) || f.cfg.Listen != "" {
			t.Errorf("%s: want %q and no node, got %v", line, want.says, got)
		}
	}
	var out strings.Builder
	if code := Run(t.Context(), new(Command), []string{"my shop", "completion", "bash"}, &out, &out); code != exitUsage || !strings.Contains(out.String(), `name "my shop"`) {
		t.Errorf("a name with a space: exit code %d: %s", code, &out)
	}
}
