package grains

import (
	"fmt"
	"strings"

	"github.com/quern-io/quern/failure"
	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
)

// upgrade converts the states of one earlier version.
type upgrade struct {
	from    int
	of      stateType
	form    stateForm // describes the type in the field "of"; set by addUpgrade
	convert func(old, s *state) error
}

func (m *machine) addUpgrade(u upgrade, site string, report func(site, format string, args ...any)) {
	switch u.form = newStateForm(u.of); {
	case u.from < 1:
		report(site, "an Upgrade of %s converts from version %d, but versions begin at 1", m.name, u.from)
		return
	case len(u.form.problems) > 0:
		report(site, "the old state of %s: %s", m.name, strings.Join(u.form.problems, "; "))
	case m.upgradeFrom(u.from) != nil:
		report(site, "%s has two Upgrades from version %d", m.name, u.from)
	}
	m.upgrades = append(m.upgrades, &u)
	m.version = max(m.version, uint32(u.from)+1)
}

// upgradeFrom returns the upgrade from a version, or nil if there is none.
func (m *machine) upgradeFrom(version int) *upgrade {
	for _, u := range m.upgrades {
		if u.from == version {
			return u
		}
	}
	return nil
}

// upgrade decodes a record of an earlier version into the zero state s.
func (m *machine) upgrade(s *state, e *storev1.GrainState) error {
	u := m.upgradeFrom(int(e.GetVersion()))
	if u == nil {
		return failure.New(failure.Internal, "was stored by version %d of the kind, and there is no Upgrade from that version", e.GetVersion())
	}
	old := u.form.newState()
	if _, err := u.form.read(old, e); err != nil {
		return err
	}
	if err := u.convert(old, s); err != nil {
		return fmt.Errorf("the Upgrade from version %d failed: %w", u.from, err)
	}
	return nil
}
