package grains

import (
	"fmt"
	"slices"
	"strings"

	"github.com/quern-io/quern/failure"
	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
)

// upgrade converts the states of one earlier version.
type upgrade[S any] struct {
	from  int
	of    version
	read  func(e *storev1.GrainState, s *S) error
	wrong string
}

func newUpgrade[Old, S any](from int, convert func(old *Old, state *S) error) *upgrade[S] {
	old := newStateForm[Old]()
	u := &upgrade[S]{from: from, wrong: strings.Join(old.problems, "; ")}
	u.of = version{uint32(from), old.typ, old.newMessage()}
	u.read = func(e *storev1.GrainState, s *S) error {
		was := new(Old)
		if _, err := old.read(was, e); err != nil {
			return err
		}
		if err := convert(was, s); err != nil {
			return fmt.Errorf("the Upgrade from version %d failed: %w", from, err)
		}
		return nil
	}
	return u
}

func (m *machine[S]) addUpgrade(u *upgrade[S], site string, report func(site, format string, args ...any)) {
	switch {
	case u.from < 1:
		report(site, "an Upgrade of %s converts from version %d, but versions begin at 1", m.name, u.from)
		return
	case u.wrong != "":
		report(site, "the old state of %s: %s", m.name, u.wrong)
	case slices.ContainsFunc(m.upgrades, func(o *upgrade[S]) bool { return o.from == u.from }):
		report(site, "%s has two Upgrades from version %d", m.name, u.from)
	}
	m.upgrades = append(m.upgrades, u)
	m.version = max(m.version, uint32(u.from)+1)
}

func (m *machine[S]) upgrade(s *state[S], e *storev1.GrainState) error {
	for _, u := range m.upgrades {
		if u.from == int(e.GetVersion()) {
			return u.read(e, &s.value)
		}
	}
	return failure.New(failure.Internal, "was stored by version %d of the kind, and there is no Upgrade from that version", e.GetVersion())
}
