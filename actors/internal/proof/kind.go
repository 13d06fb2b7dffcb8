package proof

import (
	"bytes"
	"reflect"

	"github.com/quern-io/quern/internal/values/shape"
)

// Kind is what a shard has proved about the grains of one kind.
type Kind struct {
	Check Check `json:"check,omitzero"`
	// Migrating is set while no value of an earlier version lies behind the position of a migration.
	Migrating bool `json:"migrating,omitempty"`
	// Oldest maps the [Place] of the state and of each collection to a version below which it has no values.
	Oldest map[string]uint32 `json:"oldest,omitempty"`
	// Created is set if each grain that has entries has a state, or gets one from the pass in the kind's marker. Unlike
	// the other fields, it holds in every epoch: an owner that does not maintain it drops it with its first commit.
	Created bool `json:"created,omitempty"`
}

// NeedsEpoch reports whether the proof has a part that each owner must store under its own epoch.
func (k *Kind) NeedsEpoch() bool {
	return k.Migrating || len(k.Oldest) > 0 || !reflect.ValueOf(k.Check).IsZero()
}

// Place returns the key of a place in Kind.Oldest.
func Place(v *shape.Value) string { return string(v.Place) + " " + v.Name }

// Check is the progress of a comparison of all states with their index entries. It goes from the grain with the key
// First to the last one, and then around to First. So frequent deployments cannot keep it from any grain.
type Check struct {
	// Build identifies the program whose functions are compared. It is empty if that is unknown.
	Build string `json:"build,omitempty"`
	First []byte `json:"first,omitempty"`
	Next  []byte `json:"next,omitempty"`
	// Wrapped is set once the last grain has been compared.
	Wrapped bool `json:"wrapped,omitempty"`
	// Done is set if all grains have been compared, or if a pass of this build computes all their entries.
	Done bool `json:"done,omitempty"`
}

// Restart begins a whole new round at the current position.
func (c *Check) Restart(build string) { *c = Check{Build: build, First: c.Next, Next: c.Next} }

// Finish ends the check.
func (c *Check) Finish() { *c = Check{Build: c.Build, Done: true} }

// Advance moves to the key of the next grain, which is nil after the last one.
func (c *Check) Advance(next []byte) {
	atEndAgain := next == nil && c.Wrapped
	c.Next = next
	c.Wrapped = c.Wrapped || next == nil
	if atEndAgain || (c.Wrapped && bytes.Compare(next, c.First) >= 0) {
		c.Finish()
	}
}
