package grains

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"math"
	"reflect"
	"slices"
	"sync"
	"unsafe"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/plan"
)

// ValueUpgrade converts the stored values of a collection to its value type V. Create one with
// [UpgradeValue], and pass it to [NewTable] or [NewFeed].
type ValueUpgrade[V any] struct {
	_       [0]*V // see erase.go
	upgrade valueUpgrade
}

// valueUpgrade is a ValueUpgrade with its types erased.
type valueUpgrade struct {
	from int
	old  valueType
	// convert converts the old value at an address, and returns the address of the result. The coder
	// describes the result.
	convert  func(old unsafe.Pointer, to *coder) (unsafe.Pointer, error)
	problems []string
}

// UpgradeValue converts values that were stored while the collection's value type was Old. The
// argument "from" is the version of those values. The first value type is version 1, and each later
// type adds one. A collection must keep an upgrade from every earlier version directly to its
// current type.
//
// The function convert runs each time that a handler reads such a value. The entry is stored in the
// new version only if a handler puts the entry again.
func UpgradeValue[Old, V any](from int, convert func(old Old) (V, error)) ValueUpgrade[V] {
	old := newCoder[Old]()
	u := newValueUpgrade(from, old, convert == nil)
	u.convert = func(was unsafe.Pointer, to *coder) (unsafe.Pointer, error) {
		value, err := convert(load[Old](old, was))
		return place(to, value, nil), err
	}
	return ValueUpgrade[V]{upgrade: u}
}

// newValueUpgrade returns an upgrade that has no code yet. The argument "none" is true if the user's
// function is missing.
func newValueUpgrade(from int, old *coder, none bool) valueUpgrade {
	u := valueUpgrade{from: from, old: newValueType(old), problems: decodingProblems(old.goType)}
	if none {
		u.problems = append(u.problems, "the function passed to UpgradeValue is nil")
	}
	return u
}

// read decodes an old value, and converts it to the type that the coder describes.
func (u *valueUpgrade) read(b []byte, to *coder) (unsafe.Pointer, error) {
	was, err := u.old.coder.decode(b, u.old.coder.own(), false)
	if err != nil {
		return nil, err
	}
	value, err := u.convert(was, to)
	if err != nil {
		return nil, fmt.Errorf("the upgrade from version %d failed: %w", u.from, err)
	}
	return value, nil
}

// valueType describes a current or former value type of a collection.
type valueType struct {
	coder *coder
	// hash returns kind.Entry.Type. The hash is computed on first use, because the name of a
	// message may not be available during package initialization.
	hash func() uint32
}

func newValueType(c *coder) valueType {
	if !c.message {
		return valueType{c, func() uint32 { return 0 }}
	}
	return valueType{c, sync.OnceValue(func() uint32 { return typeHash(proto.MessageName(c.newMessage())) })}
}

// valueForm encodes and decodes the values of a collection. Its methods may be called
// concurrently.
type valueForm struct {
	valueType // the current type

	of       *collection
	version  uint32
	upgrades []valueUpgrade
	// encodeEntry encodes an Entry as JSON. The function is nil for a table.
	encodeEntry func(erasedEntry) ([]byte, error)
}

// addUpgrade adds an upgrade, and records any problems with it in the collection.
func (f *valueForm) addUpgrade(u *valueUpgrade) {
	c := f.of
	c.problems = append(c.problems, u.problems...)
	switch {
	case u.from < 1 || u.from >= math.MaxInt32:
		c.problems = append(c.problems, fmt.Sprintf("an UpgradeValue converts from version %d, but versions range from 1 to %d", u.from, math.MaxInt32-1))
	case f.upgrade(uint32(u.from)) != nil:
		c.problems = append(c.problems, fmt.Sprintf("it has two upgrades from version %d", u.from))
	default:
		f.upgrades, f.version = append(f.upgrades, *u), max(f.version, uint32(u.from)+1)
	}
}

// upgrade returns the upgrade from a version, or nil if there is none.
func (f *valueForm) upgrade(version uint32) *valueUpgrade {
	if i := slices.IndexFunc(f.upgrades, func(u valueUpgrade) bool { return uint32(u.from) == version }); i >= 0 {
		return &f.upgrades[i]
	}
	return nil
}

// typeOf returns the value type of a version.
func (f *valueForm) typeOf(version uint32) (valueType, error) {
	if version == f.version {
		return f.valueType, nil
	}
	if version > f.version {
		return valueType{}, failure.New(failure.StateTooNew, "was stored by version %d of its collection, but this node has version %d; retry after the node is upgraded", version, f.version)
	}
	if u := f.upgrade(version); u != nil {
		return u.old, nil
	}
	return valueType{}, fmt.Errorf("it was stored by version %d of its collection, and there is no upgrade from that version", version)
}

// placeValue returns an address for a value of the collection c. It returns nil if c is nil, because
// the caller checks the collection afterwards.
func placeValue[V any](c *collection, value V) unsafe.Pointer {
	if c == nil {
		return nil
	}
	return place(c.values.coder, value, nil)
}

// encode appends the record of a value, after making sure that the record can be decoded again. c
// may be nil, as in placeValue.
func (c *collection) encode(b []byte, value unsafe.Pointer, at int64) (record []byte, err error) {
	if c == nil {
		return nil, nil
	}
	f := c.values
	b = kind.Entry{Version: f.version, Type: f.hash(), Time: at}.Append(b)
	start := len(b)
	if !f.coder.message && f.coder.plan.Flat() == nil { // encoding does not check that a marshaler's output can be read back
		_, err = f.coder.plan.Check(value)
		err = describeInvalid(err)
	}
	if err == nil {
		b, err = f.coder.append(b, value, f.coder.own())
	}
	switch {
	case err != nil:
		return nil, failure.Wrap(err, failure.HandlerFailed, "cannot store a value in %s: %v; the change was undone", c, err)
	case len(b)-start > MaxEntryBytes:
		return nil, failure.New(failure.Limit, "a value of %s is too large: %d bytes, limit %d", c, len(b)-start, MaxEntryBytes)
	}
	return b, nil
}

// decode returns the address of the value in a record, and the time at which the value was appended.
func (f *valueForm) decode(record []byte) (value unsafe.Pointer, at int64, err error) {
	e, err := kind.ParseEntry(record)
	if err == nil {
		value, err = f.read(e)
	}
	if err != nil {
		return nil, 0, err
	}
	return value, e.Time, nil
}

func (f *valueForm) read(e kind.Entry) (unsafe.Pointer, error) {
	switch of, err := f.typeOf(e.Version); {
	case err != nil:
		return nil, err
	case of.hash() != e.Type:
		return nil, fmt.Errorf("it is stored as %s, but version %d of its collection stores values as %s; declare an UpgradeValue", storedAs(e.Type), e.Version, storedAs(of.hash()))
	case e.Version < f.version:
		return f.upgrade(e.Version).read(e.Value, f.coder)
	default:
		return f.coder.decode(e.Value, f.coder.own(), false)
	}
}

// recode converts the value in a record to the current version and the given encoding. It also
// returns the time at which the value was appended. The value may share memory with the record.
func (f *valueForm) recode(record []byte, as encoding) (_ []byte, at int64, err error) {
	e, err := kind.ParseEntry(record)
	if err != nil || (e.Version == f.version && e.Type == f.hash() && as == f.coder.own()) {
		return e.Value, e.Time, err
	}
	value, err := f.read(e)
	if err == nil {
		e.Value, err = f.coder.append(nil, value, as)
	}
	return e.Value, e.Time, err
}

// plainType returns the value type, or nil if that type is a protobuf message or the given version
// is not the current one. Version 0 stands for the current version.
func (f *valueForm) plainType(version uint32) reflect.Type {
	if f.coder.message || (version != 0 && version != f.version) {
		return nil
	}
	return f.coder.goType
}

// toJSON converts an entry for export; see kind.Keeper.
func (f *valueForm) toJSON(e kind.Entry) (kind.Entry, bool) {
	of, err := f.typeOf(e.Version)
	if err != nil || !of.coder.message || of.hash() != e.Type {
		return e, false
	}
	text, ok := messageToJSON(e.Value, of.coder.newMessage)
	if ok {
		e.Type, e.Value = 0, text
	}
	return e, ok
}

// fromJSON converts and checks an imported entry; see kind.Keeper.
func (f *valueForm) fromJSON(e kind.Entry) (kind.Entry, error) {
	e.Version = cmp.Or(e.Version, f.version)
	of, err := f.typeOf(e.Version)
	switch {
	case err != nil:
		return e, err
	case e.Type != 0:
	case len(bytes.TrimSpace(e.Value)) == 0 || !plan.ValidJSON(e.Value):
		return e, errors.New("its value is not valid JSON")
	case of.coder.message:
		m := of.coder.newMessage()
		if err := decodeMessageJSON(e.Value, m, true); err != nil {
			return e, err
		}
		if e.Value, err = encodeMessage(m); err != nil {
			return e, err
		}
		e.Type = of.hash()
	}
	if len(e.Value) > MaxEntryBytes {
		return e, fmt.Errorf("its value is too large: %d bytes, limit %d", len(e.Value), MaxEntryBytes)
	}
	_, err = f.read(e)
	return e, err
}
