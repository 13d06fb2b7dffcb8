package grains

import (
	"reflect"
	"slices"
	"sync"
	"unsafe"

	"github.com/quern-io/quern/failure"
)

// Versioned is a state type that states its version, which is one more than the number in its kind's last [Upgrade].
//
// A query returns states in the node's version, so it must know the version of the caller's type. It does if
// the program has passed that type to [New] or to an Upgrade, and then also converts the states of earlier
// versions. In a program that does not declare the kind, implement Versioned instead. The query then fails
// unless the node has the same version.
type Versioned interface {
	QuernVersion() int
}

// statedVersion returns the version of a type that is Versioned.
func (t *stateType) statedVersion() (version int, ok bool) {
	v, ok := t.pointer(t.newState()).(Versioned)
	if !ok {
		return 0, false
	}
	return v.QuernVersion(), true
}

// stateVersions holds the state types that one declaration of a kind has. It never changes.
type stateVersions struct {
	current reflect.Type
	version uint32
	// indexVersion is the earliest version whose states have the same values in the indexes.
	indexVersion uint32
	upgrades     []*stateUpgrade
}

func stateVersionsOf(current reflect.Type, parts []part) *stateVersions {
	h := &stateVersions{current: current, version: 1}
	for _, p := range parts {
		if p.upgrade != nil && p.upgrade.from > 0 { // build reports the others
			h.version = max(h.version, uint32(p.upgrade.from)+1)
			if !p.upgrade.retires {
				h.upgrades = append(h.upgrades, p.upgrade)
			}
		}
	}
	for h.indexVersion = h.version; h.indexVersion > 1; h.indexVersion-- {
		at := slices.IndexFunc(parts, func(p part) bool {
			return p.keepsIndexes && p.upgrade != nil && p.upgrade.from == int(h.indexVersion-1)
		})
		if at < 0 {
			break
		}
		if parts[at].upgrade.retires { // it stands for all earlier upgrades
			h.indexVersion = 1
			break
		}
	}
	return h
}

// declaredVersions holds the latest declaration of each kind, state type and version in this program. A query has
// only the name of its kind and the type of its states, so it looks for their version here. A type has several
// versions only in a program that declares several versions of a kind, such as a test.
var declaredVersions struct {
	sync.Mutex

	of map[Name][]*stateVersions
}

func (h *stateVersions) declare(name Name) {
	declaredVersions.Lock()
	defer declaredVersions.Unlock()
	if declaredVersions.of == nil {
		declaredVersions.of = make(map[Name][]*stateVersions)
	}
	others := slices.DeleteFunc(slices.Clone(declaredVersions.of[name]), func(other *stateVersions) bool {
		return other.current == h.current && other.version == h.version
	})
	declaredVersions.of[name] = append(others, h)
}

// declaredVersionsOf returns the declarations of a kind. The caller must not modify the slice.
func declaredVersionsOf(name Name) []*stateVersions {
	declaredVersions.Lock()
	defer declaredVersions.Unlock()
	return declaredVersions.of[name]
}

// stateReader decodes the states that a query returns. It never changes.
type stateReader struct {
	of     Name
	states versions // has the upgrades that the program has declared for the type
	// own lists the versions of the type. It is empty if the program does not say.
	own []uint32
	// indexVersion is as in stateVersions.
	indexVersion uint32
}

// stateReaders has a *cachedReader for each readerKey, because the check of a type can take longer than a query.
var stateReaders sync.Map

type readerKey struct {
	of     Name
	goType reflect.Type
}

// cachedReader is valid while its kind has the same declarations.
type cachedReader struct {
	*stateReader

	declared []*stateVersions
}

// stateReaderOf returns a reader that other queries share.
func stateReaderOf(of Name, state stateType) (*stateReader, error) {
	key, declared := readerKey{of, state.goType}, declaredVersionsOf(of)
	found, _ := stateReaders.Load(key)
	if cached, ok := found.(*cachedReader); ok && slices.Equal(cached.declared, declared) {
		return cached.stateReader, nil
	}
	r, err := newStateReader(of, state, declared)
	if err == nil {
		stateReaders.Store(key, &cachedReader{r, declared})
	}
	return r, err
}

func newStateReader(of Name, state stateType, declared []*stateVersions) (*stateReader, error) {
	form := newStateForm(state)
	if len(form.problems) > 0 {
		return nil, failure.New(failure.InvalidField, "the state of %s: %s", of, form.problems[0])
	}
	r := &stateReader{of: of, states: newVersions(form.newCoder(), stateTerms)}
	var latest *stateVersions
	var asOld []uint32
	for _, h := range declared {
		if h.current == state.goType {
			r.own = append(r.own, h.version)
			if latest == nil || h.version > latest.version {
				latest = h
			}
		}
		for _, u := range h.upgrades {
			if u.of.goType == state.goType {
				asOld = append(asOld, uint32(u.from))
			}
		}
	}
	if latest != nil {
		r.addUpgrades(latest)
		return r, nil
	}
	r.own = asOld
	if stated, ok := state.statedVersion(); ok {
		if stated < 1 {
			return nil, failure.New(failure.InvalidField, "the method QuernVersion of %v returns %d, but versions begin at 1", state.goType, stated)
		}
		r.own = []uint32{uint32(stated)}
	}
	return r, nil
}

// addUpgrades adds the valid upgrades of a declaration.
func (r *stateReader) addUpgrades(h *stateVersions) {
	r.indexVersion = h.indexVersion
	for _, u := range h.upgrades {
		old := newStateForm(u.of)
		if len(old.problems) == 0 {
			convert := u.upgrade
			convert.old = newStoredType(old.newCoder())
			r.states.upgrades[uint32(u.from)] = &convert
		}
	}
}

// readable returns the versions of the state that a node may have, or nil if the program does not say. The
// bounds and the values of an index cannot be converted, so its queries accept fewer versions.
func (r *stateReader) readable(indexed bool) []uint32 {
	all := slices.Clone(r.own)
	for version := range r.states.upgrades {
		if !indexed || version >= r.indexVersion {
			all = append(all, version)
		}
	}
	slices.Sort(all)
	return slices.Compact(all)
}

// foundState is a grain in the reply to a query. Its state is either JSON or in the protobuf wire format.
type foundState interface {
	GetKey() string
	GetState() string
	GetBinaryState() []byte
	GetStateVersion() uint32
}

// decode returns the address of a new state.
func (r *stateReader) decode(g foundState) (unsafe.Pointer, error) {
	sent, convert := r.states.coder, r.states.upgrades[g.GetStateVersion()]
	if slices.Contains(r.own, g.GetStateVersion()) {
		convert = nil
	}
	if convert != nil {
		sent = convert.old.coder
	}
	if (g.GetState() == "") != sent.message {
		return nil, failure.New(failure.InvalidField, "%v is not the state type of %s: only one of them is a protobuf message", sent.goType, r.of)
	}
	encoded := g.GetBinaryState()
	if !sent.message {
		text := g.GetState() // the decoder neither changes nor keeps it, and gives an unmarshaler a copy
		encoded = unsafe.Slice(unsafe.StringData(text), len(text))
	}
	state := sent.empty()
	_, err := sent.decodeStored(encoded, state)
	if err == nil && convert != nil {
		state, err = convert.run(state, r.states.coder)
	}
	if err != nil {
		return nil, failure.Wrap(err, failure.InvalidField, "cannot decode %s/%s as a %v: %s", r.of, g.GetKey(), r.states.coder.goType, excerpt(err))
	}
	return state, nil
}

// receive decodes a value that a node has sent in the given version, for which v must have a type.
func (v *versions) receive(version uint32, b []byte, as encoding) (unsafe.Pointer, error) {
	if version == v.version {
		return v.coder.decode(b, as, false)
	}
	u := v.upgrades[version]
	old, err := u.old.coder.decode(b, as, false)
	if err != nil {
		return nil, err
	}
	return u.run(old, v.coder)
}

// run converts a value to a new one of the given type, and recovers from panics.
func (u upgrade) run(old unsafe.Pointer, to *coder) (value unsafe.Pointer, err error) {
	err = catchPanic(func() (err error) {
		value, err = u.convert(old, to.empty(), to)
		return err
	})
	return value, err
}
