package faultstream

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"time"
)

// Faults sets the probability of each fault per stream.
type Faults struct {
	Cut, Late, Mute, HalfClose, Stall, Replay float64
	// Unopened is the probability that a stream is refused, opens slowly or never gets the
	// server's greeting.
	Unopened float64
	// Delay is the maximum delay of a frame.
	Delay time.Duration
	// Within is the maximum number of frames in one direction before a planned fault occurs.
	Within int
}

// Rough returns fault probabilities that break most streams.
func Rough() Faults {
	return Faults{
		Cut: 0.35, Late: 0.35, Mute: 0.2, HalfClose: 0.15, Stall: 0.3, Replay: 0.6,
		Unopened: 0.15, Delay: 4 * time.Millisecond, Within: 24,
	}
}

// An action is a type of fault.
type action string

const (
	actCut       action = "cut"
	actLate      action = "late cut"
	actMute      action = "mute"
	actHalfClose action = "half-close"
	actStall     action = "stall"
	actReplay    action = "replay"
)

// A fault occurs after a number of frames in one direction.
type fault struct {
	act   action
	up    bool // selects the client-to-server direction, both for counting frames and for a mute or stall
	after int
	lasts time.Duration
}

func (s fault) String() string {
	direction := "down"
	if s.up {
		direction = "up"
	}
	return fmt.Sprintf("%s after %d %s (%v)", s.act, s.after, direction, s.lasts)
}

// A plan holds the faults of one stream.
type plan struct {
	faults []fault
	room   int
	// The stream takes this long to open. A stream that is refused, or that gets no greeting from
	// the server, never becomes usable.
	open      time.Duration
	refused   bool
	ungreeted bool
	// The time between the client closing the stream and the server receiving the frames in
	// flight. If this time is 0, those frames are lost.
	tail time.Duration
}

func (p *plan) String() string {
	parts := []string{fmt.Sprintf("room %d, open %v, tail %v", p.room, p.open, p.tail)}
	if p.refused {
		parts = append(parts, "refused")
	}
	if p.ungreeted {
		parts = append(parts, "ungreeted")
	}
	for _, s := range p.faults {
		parts = append(parts, s.String())
	}
	return strings.Join(parts, "; ")
}

// newPlan returns a random plan.
func (f Faults) newPlan(r *rand.Rand) *plan {
	p := &plan{room: 1 + r.IntN(16), open: upTo(r, 5*time.Millisecond)}
	add := func(chance float64, act action, longest time.Duration) {
		if r.Float64() < chance {
			after := 1 + r.IntN(1+r.IntN(f.Within)) // biased toward early frames
			p.faults = append(p.faults, fault{act, r.IntN(2) == 0, after, upTo(r, longest)})
		}
	}
	add(f.Cut, actCut, 0)
	add(f.Late, actLate, 30*time.Second)
	add(f.Mute, actMute, 0)
	add(f.HalfClose, actHalfClose, 0)
	add(f.Stall, actStall, 4*time.Second)
	for range 2 {
		add(f.Replay, actReplay, time.Second<<r.IntN(8))
	}
	if r.Float64() < f.Late {
		p.tail = upTo(r, 30*time.Second)
	}
	if r.Float64() < f.Unopened {
		switch r.IntN(3) {
		case 0:
			p.refused = true
		case 1:
			p.open = upTo(r, 8*time.Second)
		default:
			p.ungreeted = true
		}
	}
	return p
}

// calmPlan returns a plan without faults.
func calmPlan() *plan { return &plan{room: 16} }

// upTo returns a random duration up to longest, biased toward short durations.
func upTo(r *rand.Rand, longest time.Duration) time.Duration {
	if longest <= 0 {
		return 0
	}
	return time.Duration(float64(longest)*r.Float64()*r.Float64()) + 1
}
