package sim_test

import (
	"slices"
	"sync"
	"time"
)

// cues are the log messages with which a node begins a transition. Transitions are short, so a fault that comes at
// a random time rarely meets one. A cue that is listed twice is chosen twice as often.
var cues = []string{"member changes", "member changes", "leader", "filling a member", "wrote a new placement", "node state changed"}

// cuePatience is how long an event waits for its cue.
const cuePatience = 8 * time.Second

// prompter releases the events that wait for a cue, one event each time.
type prompter struct {
	mu      sync.Mutex
	waiting map[string][]chan struct{} // by cue, in the order of arrival
}

// await returns when the cue comes, or when it has been in vain.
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

// hear takes a message that a node has logged.
func (p *prompter) hear(message string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if waiting := p.waiting[message]; len(waiting) > 0 {
		close(waiting[0])
		p.waiting[message] = waiting[1:]
	}
}
