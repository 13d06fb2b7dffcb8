package sim_test

import (
	"bytes"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"
)

// A cue is a message that a node logs when it begins a transition. Transitions are short, so a
// randomly timed fault rarely hits a transition. A cue that is listed twice is chosen twice as
// often.
var cues = []string{"changing replica role", "changing replica role", "leader", "sending snapshot to replica", "wrote a new placement", "node state changed"}

// cuePatience is the maximum time that an event waits for its cue.
const cuePatience = 8 * time.Second

// A prompter holds back events until their cues are logged. Each time that a node logs a cue, the
// prompter releases one event that is waiting for that cue.
type prompter struct {
	mu      sync.Mutex
	waiting map[string][]chan struct{} // by cue, in the order of arrival
}

// await waits until a node logs the given cue, or until the timeout cuePatience has passed.
func (p *prompter) await(cue string) {
	came := make(chan struct{})
	p.mu.Lock()
	if p.waiting == nil {
		p.waiting = make(map[string][]chan struct{})
	}
	p.waiting[cue] = append(p.waiting[cue], came)
	p.mu.Unlock()

	patience := time.NewTimer(cuePatience)
	defer patience.Stop()
	select {
	case <-came:
	case <-patience.C:
		p.mu.Lock()
		defer p.mu.Unlock()
		p.waiting[cue] = slices.DeleteFunc(p.waiting[cue], func(c chan struct{}) bool { return c == came })
	}
}

// hear is called with every message that a node logs.
func (p *prompter) hear(message string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if waiting := p.waiting[message]; len(waiting) > 0 {
		close(waiting[0])
		p.waiting[message] = waiting[1:]
	}
}

// TestCuesAndDefectsAreLogged checks that the log messages in the variables cues and defects
// appear in the source. Without this test, rewording a log message would silently weaken the
// simulation.
func TestCuesAndDefectsAreLogged(t *testing.T) {
	missing := slices.Concat(cues, defects, []string{suspectLogged})
	for _, dir := range []string{"actors", "cluster", "storage", "internal/node"} {
		err := filepath.WalkDir(filepath.Join("../../..", dir), func(path string, _ fs.DirEntry, err error) error {
			if err != nil || !strings.HasSuffix(path, ".go") || strings.HasSuffix(path, "_test.go") {
				return err
			}
			source, err := os.ReadFile(path)
			missing = slices.DeleteFunc(missing, func(message string) bool {
				return bytes.Contains(source, []byte(strconv.Quote(message)))
			})
			return err
		})
		if err != nil {
			t.Fatal(err)
		}
	}
	if len(missing) > 0 {
		t.Errorf("no node logs %q", missing)
	}
}
